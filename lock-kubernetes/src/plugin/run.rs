//! One run of a credential plugin, by the `ExecCredential` protocol of client-go.

use std::io::{self, IsTerminal as _, Read as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use http::HeaderValue;
use jiff::Timestamp;
use kube::config::{ExecConfig, ExecInteractiveMode, Kubeconfig};
use lock_core::Result;
use serde_json::json;

use super::{Issued, failed};

/// Leaves time for a person to log in.
const TIMEOUT: Duration = Duration::from_secs(300);

const MAX_OUTPUT: u64 = 1 << 20;

/// Runs the plugin to its end, or until its result is no longer wanted. `timeout` applies
/// only if the plugin cannot be waiting for a person's input.
pub(super) fn run(
    config: &ExecConfig,
    timeout: Option<Duration>,
    is_wanted: impl Fn() -> bool,
) -> Result<Issued> {
    let program = config.command.as_deref().ok_or_else(|| failed("has no `command`"))?;
    let mut child = command(program, config)
        .spawn()
        .map_err(|error| failed(&format!("`{program}` cannot be started: {error}")))?;

    let timeout =
        timeout.filter(|_| !is_interactive(config)).map_or(TIMEOUT, |one| one.min(TIMEOUT));
    let output = read_output(&mut child, timeout, is_wanted);
    if output.is_err() {
        let _ = child.kill();
    }

    // Waiting fails if the process ignores SIGCHLD. The output then has to speak for itself.
    let has_failed = child.wait().is_ok_and(|status| !status.success());
    match output? {
        _ if has_failed => Err(failed("failed")),
        output => parse(&output).ok_or_else(|| failed("returned no credentials")),
    }
}

fn may_interact(config: &ExecConfig) -> bool {
    config.interactive_mode != Some(ExecInteractiveMode::Never)
}

fn is_interactive(config: &ExecConfig) -> bool {
    may_interact(config) && io::stdin().is_terminal()
}

fn command(program: &str, config: &ExecConfig) -> Command {
    let is_interactive = is_interactive(config);
    let mut spec = json!({ "interactive": is_interactive });
    if config.provide_cluster_info {
        spec["cluster"] = json!(config.cluster);
    }
    let info = json!({ "apiVersion": config.api_version, "kind": "ExecCredential", "spec": spec });

    let variables =
        config.env.iter().flatten().filter_map(|one| one.get("name").zip(one.get("value")));
    let mut command = Command::new(program);
    command.args(config.args.iter().flatten()).envs(variables);
    command.env("KUBERNETES_EXEC_INFO", info.to_string());
    for name in config.drop_env.iter().flatten() {
        command.env_remove(name);
    }

    let inherit_if = |condition| if condition { Stdio::inherit() } else { Stdio::null() };
    command
        .stdin(inherit_if(is_interactive))
        .stdout(Stdio::piped())
        .stderr(inherit_if(may_interact(config)));
    command
}

fn read_output(
    child: &mut Child,
    timeout: Duration,
    is_wanted: impl Fn() -> bool,
) -> Result<String> {
    // Reading blocks, so another thread does it while this one watches the time.
    let stdout = child.stdout.take();
    let (sender, output) = mpsc::channel();
    let read = move || {
        let text = stdout.and_then(|stdout| io::read_to_string(stdout.take(MAX_OUTPUT)).ok());
        let _ = sender.send(text.unwrap_or_default());
    };
    let started = std::thread::Builder::new().spawn(read);
    started.map_err(|error| failed("could not be started").with_source(error))?;

    let began = Instant::now();
    loop {
        match output.recv_timeout(Duration::from_millis(100)) {
            Ok(text) => return Ok(text),
            Err(RecvTimeoutError::Timeout) if is_wanted() && began.elapsed() < timeout => {}
            Err(_) => return Err(failed("did not finish in time")),
        }
    }
}

fn parse(output: &str) -> Option<Issued> {
    // A plugin may print YAML, and the client library exposes its parser only for kubeconfigs.
    let status = Kubeconfig::from_yaml(output).ok()?.other.remove("status")?;
    let field = |name: &str| status[name].as_str().filter(|text| !text.is_empty());
    let mut token = match field("token") {
        Some(token) => Some(HeaderValue::try_from(format!("Bearer {}", token.trim())).ok()?),
        None => None,
    };
    token.iter_mut().for_each(|token| token.set_sensitive(true));
    let certificate = field("clientCertificateData").zip(field("clientKeyData"));
    let certificate = certificate.map(|(certificate, key)| (certificate.into(), key.into()));
    let expires = field("expirationTimestamp")
        .and_then(|time| time.parse::<Timestamp>().ok()?.try_into().ok());
    (token.is_some() || certificate.is_some()).then_some(Issued { token, certificate, expires })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_may_be_yaml_and_have_any_time_zone() {
        let expiry = |output: &str| parse(output).unwrap().expires.unwrap();
        let utc =
            expiry(r#"{"status": {"token": "t", "expirationTimestamp": "2027-01-01T10:00:00Z"}}"#);
        for time in ["2027-01-01T15:30:00+05:30", "2027-01-01T02:00:00.0-08:00"] {
            assert_eq!(expiry(&format!("status:\n  token: t\n  expirationTimestamp: {time}")), utc);
        }
        assert!(parse(r#"{"status": {}}"#).is_none() && parse("").is_none());
    }
}

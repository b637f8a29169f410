//! Follows the manual as a new user would, in a directory outside the checkout.

use std::{
    fs, io,
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use super::{install::check_lockctl_from_a_registry, program::Program};
use crate::{
    manifest,
    run::{Result, output, run, show, try_all},
};

/// The page of the Kubernetes store, and the heading of its section for programs on `kube` 3.
const KUBERNETES: &str = "docs/stores/kubernetes.md";
const KUBE_3: &str = "### If your program uses `kube` 3\n";

/// The URL in the README's first example, which the application takes from a variable instead.
const README_URL: &str = "\"redis://localhost\"";

/// How long Redis may take to start.
const STARTUP: Duration = Duration::from_secs(30);

/// Creates an application with the manual's `cargo add` commands and every feature, and runs the
/// README's example on SQLite and Redis. Then checks `lockctl` without the lock file.
///
/// `redis` is the server's program.
pub(crate) fn new_application(redis: Command) -> Result<String> {
    let application = Program::create("new-application")?;
    let commands = add_dependencies(&application)?;
    write_sources(&application)?;
    run(application.cargo("build")?)?;

    let redis = Redis::start(application.directory(), redis)?;
    let sqlite = format!("sqlite://{}/locks.db", application.directory().display());
    try_all([sqlite, format!("redis://{}", redis.address)], |url| {
        let mut example = application.cargo("run --quiet")?;
        example.env("STORE_URL", &url);
        show(&example);
        match output(example)? {
            printed if printed.contains("fencing token Some(") => Ok(()),
            printed => Err(format!("the README's example printed {printed:?} on {url}")),
        }
    })?;
    run(application.cargo("test --quiet --test facade -- --skip compiled::")?)?;

    check_lockctl_from_a_registry()?;
    Ok(format!("{commands} commands from the manual"))
}

/// Follows each of the manual's sets of commands for a program that already uses `kube` 3, and
/// compiles the result with the example of the Kubernetes page.
pub(crate) fn kube_3() -> Result<String> {
    let page = read(KUBERNETES)?;
    let example = first_example(&page).ok_or(format!("{KUBERNETES} has no example"))?;
    let (_, section) = split_off(&page, KUBE_3);
    let alternatives: Vec<_> = section.split("```sh\n").skip(1).map(cargo_commands).collect();
    if alternatives.is_empty() {
        return Err(format!("{KUBERNETES} has no commands under {KUBE_3:?}"));
    }

    try_all(&alternatives, |commands| {
        let operator = Program::create("kube-3")?;
        operator.follow("add kube@3")?;
        operator.follow("add k8s-openapi@0.27 --features latest")?;
        operator.follow("add tokio --features macros,rt-multi-thread")?;
        operator.write("src/main.rs", example)?;

        commands.iter().try_for_each(|words| operator.follow(words))?;
        run(operator.cargo("check")?)
    })?;
    Ok(format!("{} sets of commands", alternatives.len()))
}

/// Runs the manual's commands, and enables the remaining features. Returns how many it ran.
fn add_dependencies(application: &Program) -> Result<usize> {
    let failed = |error: io::Error| format!("failed to find the store pages: {error}");
    let stores = fs::read_dir("docs/stores").map_err(failed)?;
    let stores: io::Result<Vec<_>> = stores.map(|entry| Ok(entry?.path())).collect();
    let mut stores = stores.map_err(failed)?;
    stores.sort();

    let mut pages = read("README.md")? + &read("docs/configuration.md")?;
    for page in stores {
        pages += &split_off(&read(page)?, KUBE_3).0;
    }
    let mut commands = cargo_commands(&pages);
    commands.retain(|words| words.starts_with("add "));
    if !commands.iter().any(|words| words.starts_with("add leasehold ")) {
        return Err("the manual has no `cargo add leasehold` command".to_owned());
    }

    commands.iter().try_for_each(|words| application.follow(words))?;
    let features = manifest::features("leasehold")?.join(",");
    application.follow(&format!("add leasehold --path path/to/clone/leasehold -F {features}"))?;
    Ok(commands.len())
}

fn write_sources(application: &Program) -> Result {
    let readme = read("README.md")?;
    let example = first_example(&readme).filter(|example| example.contains(README_URL));
    let example = example.ok_or(format!("the README has no example with {README_URL}"))?;
    let main = example.replace(README_URL, "&std::env::var(\"STORE_URL\").unwrap()");

    application.write("src/main.rs", &main)?;
    application.write("tests/facade.rs", include_str!("../../application/facade.rs"))
}

/// A Redis server, which is stopped on drop.
struct Redis {
    process: Child,
    address: SocketAddr,
}

impl Redis {
    fn start(directory: &Path, mut server: Command) -> Result<Self> {
        let failed = |error: io::Error| format!("failed to start Redis: {error}");
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let address = free.map_err(failed)?;
        server.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
        server.current_dir(directory).stdout(Stdio::null());
        let redis = Self { process: server.spawn().map_err(failed)?, address };
        let start = Instant::now();
        while let Err(error) = TcpStream::connect(address) {
            if start.elapsed() > STARTUP {
                return Err(failed(error));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(redis)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

fn read(file: impl AsRef<Path>) -> Result<String> {
    let file = file.as_ref();
    fs::read_to_string(file).map_err(|error| format!("failed to read {}: {error}", file.display()))
}

/// Returns the arguments of each line that is a `cargo` command, without its comment.
fn cargo_commands(page: &str) -> Vec<&str> {
    let commands = page.lines().filter_map(|line| line.strip_prefix("cargo "));
    commands.filter_map(|words| words.split('#').next()).map(str::trim).collect()
}

/// Returns a page without the section under `heading`, and that section.
fn split_off<'a>(page: &'a str, heading: &str) -> (String, &'a str) {
    let (before, rest) = page.split_once(heading).unwrap_or((page, ""));
    let (section, after) = rest.split_at(rest.find("\n##").unwrap_or(rest.len()));
    (format!("{before}{after}"), section)
}

fn first_example(page: &str) -> Option<&str> {
    let (_, rest) = page.split_once("```rust")?.1.split_once('\n')?;
    Some(rest.split_once("```")?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_commands_and_the_first_example() {
        let page = "Run `cargo add a`.\n```rust,no_run\nfn main() {}\n```\n\
                    ```sh\ncargo add b --features c   # or d\ncargo run\n```\n";
        assert_eq!(cargo_commands(page), ["add b --features c", "run"]);
        assert_eq!(first_example(page), Some("fn main() {}\n"));
    }

    #[test]
    fn a_section_ends_at_the_next_heading() {
        let page = "a\n### B\nb\n## C\nc\n";
        assert_eq!(split_off(page, "### B\n"), ("a\n\n## C\nc\n".to_owned(), "b"));
        assert_eq!(split_off(page, "### D\n"), (page.to_owned(), ""));
    }
}

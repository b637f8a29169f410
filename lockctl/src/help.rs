//! The output that is generated from the argument definitions.

use std::io::{Write as _, stderr};

use clap::CommandFactory as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap_complete::Shell;

use crate::args::Cli;
use crate::end::{self, Failure, Result};
use crate::{say, text};

/// Prints the help, the version or a usage error, all of which clap returns as errors.
pub(crate) fn explain(error: &clap::Error) -> Result<u8> {
    let rendered = error.to_string();
    if !error.use_stderr() {
        say::raw(rendered.as_bytes());
        return Ok(0);
    }
    // clap quotes the offending argument. Its line breaks must not pass for clap's own.
    let mut message = text::redact(&rendered);
    for argument in text::arguments().filter(|argument| argument.trim().contains('\n')) {
        message = message.replace(&argument, &text::escape(&argument));
    }
    // `flock` needs no `--`. Here it is required, because otherwise an empty `$KEY` would make the
    // command's first word the key.
    if let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg)
        && error.kind() == ErrorKind::UnknownArgument
        && !argument.starts_with('-')
        && message.contains("-- <COMMAND>")
    {
        message = message.replacen("\n\n", "\n\n  tip: put `--` before the command\n\n", 1);
    }
    for line in message.lines() {
        let _ = writeln!(stderr(), "{}", text::escape(line));
    }
    Ok(end::USAGE)
}

/// `lockctl completions`
pub(crate) fn completions(shell: Shell) -> Result<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "lockctl", &mut script);
    say::raw(&script);
    Ok(0)
}

/// `lockctl man`
pub(crate) fn man(subcommand: Option<&str>) -> Result<u8> {
    let mut command = Cli::command();
    command.build();
    if let Some(name) = subcommand {
        command = command.find_subcommand(name).cloned().ok_or_else(|| {
            Failure::usage(format!("unknown subcommand `{name}`; `lockctl --help` lists them"))
        })?;
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command)
        .render(&mut page)
        .map_err(|error| Failure::new(end::IO, format!("failed to render the page: {error}")))?;
    say::raw(&page);
    Ok(0)
}

//! The help, the man page and the shell completions.

use std::io::{self, Write as _, stderr};
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::args::Cli;
use crate::end::{self, Failure, Result};
use crate::{say, store, text};

const EXIT_CODES: &str = "\
Exit codes: the command's own, or 128 + the signal that terminated it. Otherwise:
    1  key is free, nothing was changed, or a check failed
   64  invalid arguments               75  another owner holds the lock
   65  stored data is not a lock       76  lock lost, or a time limit exceeded
   69  store unavailable               77  store denied access
   71  system call failed              78  invalid configuration
   74  failed to write the output     126  command not executable
                                      127  command not found";

/// The sections of the main man page that are not generated from the argument definitions.
const REFERENCE: &str = include_str!("reference.roff");

/// The last section of a subcommand's man page.
const SEE_ALSO: &str = r#".SH "SEE ALSO"
\fBlockctl\fR(1), which \fBlockctl man\fR prints, describes the environment variables, signals,
JSON output and exit codes.
"#;

/// Parses the arguments. The help ends with the stores of this build, and the exit codes.
pub(crate) fn parse() -> clap::error::Result<Cli> {
    let schemes = Vec::from_iter(store::registry().schemes()).join(", ");
    let command = Cli::command().after_help(format!("URL schemes: {schemes}\n\n{EXIT_CODES}"));
    Cli::from_arg_matches_mut(&mut command.try_get_matches()?)
}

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
    // A backend's own build has another name.
    let path = std::env::args_os().next().map(PathBuf::from);
    let name = path.as_ref().and_then(|path| path.file_name()?.to_str()).unwrap_or("lockctl");
    clap_complete::generate(shell, &mut Cli::command(), name, &mut script);
    say::raw(&script);
    Ok(0)
}

/// `lockctl man`
pub(crate) fn man(subcommand: Option<&str>) -> Result<u8> {
    let mut command = Cli::command();
    command.build();
    let page = match subcommand {
        None => main_page(&Man::new(command)),
        Some(name) => {
            let found = command.find_subcommand(name).cloned().ok_or_else(|| {
                Failure::usage(format!("unknown subcommand `{name}`; `lockctl --help` lists them"))
            })?;
            subcommand_page(&Man::new(found))
        }
    };

    let page =
        page.map_err(|error| Failure::new(end::IO, format!("failed to render the page: {error}")))?;
    say::raw(&page);
    Ok(0)
}

/// Renders the main page, in which [`REFERENCE`] replaces the help's summary of the exit codes.
fn main_page(man: &Man) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    man.render_subcommands_section(&mut page)?;
    page.extend_from_slice(REFERENCE.as_bytes());
    man.render_version_section(&mut page)?;
    Ok(page)
}

fn subcommand_page(man: &Man) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    man.render(&mut page)?;
    page.extend_from_slice(SEE_ALSO.as_bytes());
    Ok(page)
}

//! Measures how deeply a program can nest async functions around and inside our futures.
//!
//! The compiler follows a future's type through everything that it awaits, and stops at the
//! *user's* recursion limit. One more layer in a future of ours can therefore break a program,
//! although no signature has changed. The limit is reached soonest if callers come first in the
//! file, because nothing about their callees is cached yet.

use std::{fmt::Write as _, path::Path};

use super::{
    copy,
    program::{Program, facade},
};
use crate::{
    releases,
    run::{Result, run},
};

/// The first release with all of the [`CALLS`].
const FIRST_RELEASE: &str = "43520aa9";

/// No program reaches this many functions with the default recursion limit.
const TOO_MANY: usize = 32;

/// A call that runs work under a lock, as statements in which `WORK` stands for that work.
type Call = (&'static str, &'static str);

const RUN: Call = ("Acquire::run", r#"LOCKS.lock("key").run(|_| WORK).await??;"#);
const SET: Call = ("LockSet::run", r#"LockSet::new(&LOCKS, ["a"]).run(|_| WORK).await??;"#);

const CALLS: [Call; 12] = [
    ("Acquire::acquire", r#"let _guard = LOCKS.lock("key").acquire().await?; WORK.await?;"#),
    RUN,
    SET,
    ("LockGuard::run", r#"LOCKS.lock("key").acquire().await?.run(|_| WORK).await??;"#),
    ("Job::run", r#"let _ = job()?.run(Occurrence::named("1"), |_| WORK).await?;"#),
    ("Job::run_now", "let _ = job()?.run_now(|_| WORK).await?;"),
    ("Job::serve", "job()?.serve(Schedule::every(HOUR), |_| WORK).await?;"),
    ("Job::serve_owned", "job()?.serve_owned(Schedule::every(HOUR), async |_| WORK.await).await?;"),
    ("Candidate::run", "let _ = candidate()?.run(|_| WORK).await?;"),
    ("Candidate::lead", "candidate()?.lead(async |_| WORK.await).await?;"),
    ("Once::run", r#"let _ = once()?.run("1", |_| WORK).await?;"#),
    (
        "OnceRequest::run",
        r#"let responses = once()?.with_responses().await?;
           let work = |_| async { WORK.await.map(|()| Vec::new()) };
           let _ = responses.request("1").scope("1").run(work).await?;"#,
    ),
];

/// Awaits the work directly, and so stands for the absence of a call.
const PLAIN: Call = ("", "WORK.await?;");

const PRELUDE: &str = r#"#![allow(unused)]
use std::{sync::LazyLock, time::Duration};
use leasehold::{LockClient, Result, memory::MemoryProvider, recipes::*};

const HOUR: Duration = Duration::from_secs(3600);
static LOCKS: LazyLock<LockClient> = LazyLock::new(|| LockClient::new(MemoryProvider::new()));

fn job() -> Result<Job> { Job::builder(&LOCKS, "job").build() }
fn once() -> Result<Once> { Once::new(&LOCKS, "once", HOUR) }
fn candidate() -> Result<Candidate> { Election::new(&LOCKS, "e").candidate("c") }

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    tokio::spawn(outer());
    outer().await
}
"#;

/// The headings for the [`nestings`] of a call.
const HEADINGS: [&str; 4] =
    ["above it", "in its work", "down to `Acquire::run`", "down to `LockSet::run`"];

/// Returns the pairs of an outer and an inner call that are measured for a call.
fn nestings(call: Call) -> [(Call, Call); 4] {
    [(PLAIN, call), (call, PLAIN), (call, RUN), (call, SET)]
}

/// Fails if fewer functions fit into some nesting than with a release, on the same compiler.
pub(crate) fn nesting() -> Result<String> {
    let program = Program::create("nesting")?;
    let mut names = Vec::new();
    let mut releases = Vec::new();
    for commit in releases::ends_since(FIRST_RELEASE) {
        names.push(&commit[..8]);
        releases.push(measure(&program, &copy::release(commit)?)?);
    }
    let current = measure(&program, Path::new("."))?;

    println!("\nAsync functions that fit, with {} and now:\n", names.join(", "));
    println!("| call | {} |\n|---|--:|--:|--:|--:|", HEADINGS.join(" | "));
    let mut shallower = Vec::new();
    for (row, (name, _)) in CALLS.iter().enumerate() {
        let mut line = format!("| `{name}` |");
        for (column, heading) in HEADINGS.iter().enumerate() {
            let now = current[row][column];
            for before in releases.iter().map(|depths| depths[row][column]) {
                let _ = write!(line, " {before},");
                if now < before {
                    shallower.push(format!("`{name}`, {heading}: {now} instead of {before}"));
                }
            }
            let _ = write!(line, " {now} |");
        }
        println!("{line}");
    }

    match shallower.is_empty() {
        true => Ok(format!("{} nestings", CALLS.len() * HEADINGS.len())),
        false => Err(format!("fewer functions fit than with a release: {}", shallower.join("; "))),
    }
}

/// Returns how many functions fit into each nesting of each call, with the crates of a checkout.
fn measure(program: &Program, checkout: &Path) -> Result<Vec<Vec<usize>>> {
    let tokio = r#"tokio = { version = "1", features = ["macros", "rt", "time"] }"#;
    program.depend_on(&(facade(checkout, "recipes")? + tokio))?;
    program.write("src/main.rs", &source(PLAIN, 0, PLAIN))?;
    run(program.cargo("check --quiet")?)?;

    let row = |call| nestings(call).map(|(outer, inner)| depth(program, outer, inner));
    CALLS.into_iter().map(|call| row(call).into_iter().collect()).collect()
}

/// Finds the largest number of functions that fit between two calls, by bisection.
fn depth(program: &Program, outer: Call, inner: Call) -> Result<usize> {
    let mut fits = 0;
    let mut overflows = TOO_MANY;
    while fits + 1 < overflows {
        let functions = fits.midpoint(overflows);
        match compiles(program, &source(outer, functions, inner))? {
            true => fits = functions,
            false => overflows = functions,
        }
    }
    Ok(fits)
}

/// Returns `false` if the source exceeds the recursion limit, and fails for any other error.
fn compiles(program: &Program, source: &str) -> Result<bool> {
    program.write("src/main.rs", source)?;
    let output = program.cargo("check --quiet --offline")?.output();
    let output = output.map_err(|error| format!("failed to run Cargo: {error}"))?;

    let errors = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() && !errors.contains("recursion_limit") {
        return Err(format!("this program does not compile:\n{source}\n{errors}"));
    }
    Ok(output.status.success())
}

/// Writes a program in which the outer call's work reaches the inner call through some functions.
fn source(outer: Call, functions: usize, inner: Call) -> String {
    let mut source = PRELUDE.to_owned();
    let mut add = |name: &str, (_, statements): Call, work: &str| {
        let statements = statements.replace("WORK", work);
        let _ = writeln!(source, "async fn {name}() -> Result<()> {{ {statements} Ok(()) }}");
    };

    add("outer", outer, "step_0()");
    for step in 0..functions {
        add(&format!("step_{step}"), PLAIN, &format!("step_{}()", step + 1));
    }
    let sleep = "async { tokio::time::sleep(HOUR).await; Result::<()>::Ok(()) }";
    add(&format!("step_{functions}"), inner, sleep);
    source
}

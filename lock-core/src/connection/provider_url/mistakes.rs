//! Finding text that has slipped into a component of a URL.
//!
//! Nothing here changes what a URL means, because old and new clients would then lock different
//! keys. A certain mistake is rejected, and a probable one only gets a warning.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::{ProviderUrl, decoded};
use crate::connection::options::is_tls_mode;
use crate::error::{Error, Result};
use crate::value::check_prefix_len;

/// The options that determine where a store keeps its locks, in all spellings.
const LOCATION_OPTIONS: [&str; 14] = [
    "context",
    "database",
    "db",
    "dbname",
    "host",
    "hostaddr",
    "keyPrefix",
    "kubeconfig",
    "namespace",
    "port",
    "prefix",
    "schema",
    "socket",
    "table",
];

/// Those among them that take free text, so that a mistake in the value goes unnoticed.
const NAMING_OPTIONS: [&str; 6] = ["keyPrefix", "namespace", "prefix", "schema", "socket", "table"];

/// Rejects a line break within a prefix, schema, namespace or path. `lines` make up one URL.
///
/// Returns the options that have a line break in some other value.
pub(super) fn check_line_breaks(lines: &[&str]) -> Result<Vec<String>> {
    let mut wrapped = Vec::new();
    let whole = lines.concat();
    let mut end = 0;
    for line in lines {
        end += line.len();
        let (before, after) = whole.split_at(end);
        let Some((scheme, rest)) = before.split_once("://") else { continue };

        // The text before the break shows which part of the URL it is in. A break between two parts
        // is harmless.
        match rest.split_once('?') {
            _ if after.is_empty() => {}
            None if after.starts_with('?') => {}
            None if rest.contains('/') => return Err(line_break_in("the path")),
            None if matches!(&*scheme.to_lowercase(), "kubernetes" | "k8s") && after != "/" => {
                return Err(line_break_in("the namespace"));
            }
            None => {}
            Some(_) if after.starts_with('&') => {}
            Some((_, query)) => {
                let last = query.rsplit('&').next().unwrap_or_default();
                match last.split_once('=') {
                    Some((name, _)) if NAMING_OPTIONS.contains(&name) => {
                        return Err(line_break_in(&format!("the option `{name}`")));
                    }
                    Some((name, _)) => wrapped.push(name.to_owned()),
                    None => {}
                }
            }
        }
    }
    Ok(wrapped)
}

/// The next line may be anything, so the message repeats none of it.
fn line_break_in(what: &str) -> Error {
    Error::misconfigured(format!(
        "{what} in the provider URL has a line break; remove any other text, and wrap the URL only \
         at `?` or `&`, without indentation"
    ))
}

/// Rejects a path that is followed by settings or by the arguments of a command.
pub(super) fn check_path(scheme: &str, path: &str) -> Result<()> {
    let is_argument = |word: &str| {
        let flag = word.strip_prefix('-').map(|flag| flag.trim_start_matches('-'));
        word.contains('=') || flag.is_some_and(|flag| flag.starts_with(char::is_alphabetic))
    };

    // Neither message repeats the options, since one may be a password.
    let has_password = path.to_lowercase().contains("password=");
    let has_options = path.contains('=') && path.contains(['&', ';', ',']);
    if has_options || (has_password && !path.contains(' ')) {
        return Err(Error::misconfigured(
            "the path of the provider URL contains options; write `?` before the first one and \
             `&` between them, or `%3D` for a `=` that belongs to the path",
        ));
    }

    let has_arguments = path.split_whitespace().skip(1).any(is_argument);
    // A file can have almost any name, and SQLite has no secrets.
    if has_password || (has_arguments && !scheme.starts_with("sqlite")) {
        return Err(Error::misconfigured(
            "the path of the provider URL is followed by a space and other settings; write them \
             as options, as in `?password=…&sslmode=require`, or write a space and a `=` that \
             belong to the path as `%20` and `%3D`",
        ));
    }
    Ok(())
}

/// Rejects a prefix that is too long, or has a [`leftover`], since a client whose URL lacks that
/// uses other locks. `value` is as it was written.
pub(super) fn check_prefix(name: &str, value: &str) -> Result<()> {
    if !matches!(name, "prefix" | "keyPrefix") {
        return Ok(());
    }
    check_prefix_len(percent_decode_str(value).count())?;
    let Some((what, c)) = leftover(value) else { return Ok(()) };

    // The value is not repeated, because a password may have slipped into it.
    let shown = match c {
        '!'..='~' if c != '`' => format!("`{c}`"),
        _ => format!("U+{:04X}", u32::from(c)),
    };
    Err(Error::misconfigured(format!(
        "the option `{name}` contains {what}; write the prefix that you meant, and first stop any \
         clients that run with this one, because that moves the locks. To keep the locks where \
         they are, write each {shown} as `{}`",
        utf8_percent_encode(&c.to_string(), NON_ALPHANUMERIC)
    )))
}

/// Rejects a value that has swallowed the next option. `option` is as it was written, and may have
/// text from another line if `is_wrapped` is true.
pub(super) fn check_value(
    option: &str,
    is_wrapped: bool,
    is_known: impl Fn(&str) -> bool,
) -> Result<()> {
    let Some((name, value)) = option.split_once('=').filter(|(name, _)| !is_password(name)) else {
        return Ok(());
    };
    let Some(inner) = names_after(value, &['?']).find(|inner| is_known(inner)) else {
        return Ok(());
    };

    // A bracketed name has a key of the user's own.
    let [name, inner] = [name, &inner].map(|name| name.split(['[', '%']).next().unwrap_or(name));
    let mut message = format!(
        "the value of `{name}` contains `?{inner}=`; write `&` between options, as in \
         `&{inner}=`"
    );

    if LOCATION_OPTIONS.contains(&name) || LOCATION_OPTIONS.contains(&inner) {
        let escaped = match is_quotable(option) && !is_wrapped {
            true => format!("`{}`", option.replace('?', "%3F")),
            false => "that `?` as `%3F`".to_owned(),
        };
        message += &format!(
            ". That moves the locks of clients that run with this URL, so stop all of them \
             first. To keep the locks where they are, write {escaped}"
        );
    } else {
        message += ", or `%3F` for a `?` that belongs to the value";
    }
    Err(Error::misconfigured(message))
}

/// Returns each `name` for which `text` has one of the separators followed by `name=`.
fn names_after(text: &str, separators: &[char]) -> impl Iterator<Item = String> {
    let parts = text.split(separators).skip(1);
    parts.filter_map(|part| decoded("", part.split_once('=')?.0).ok())
}

fn is_password(name: &str) -> bool {
    name.ends_with("password") && name != "cleartext_password"
}

/// Returns whether an option, as it was written, can be repeated in a message.
pub(super) fn is_quotable(option: &str) -> bool {
    let is_plain = |text: &str| {
        text.chars().all(|c| c.is_ascii_alphanumeric() || "%+-./:_{}".contains(c))
            && !text.contains("://")
    };
    option.split('?').all(|part| {
        let (name, value) = part.split_once('=').unwrap_or(("", part));
        let is_public = LOCATION_OPTIONS.contains(&name)
            || is_tls_mode(name)
            || matches!(name, "connect" | "migrate" | "pgbouncer" | "queue");
        is_public && is_plain(value)
    })
}

impl ProviderUrl {
    /// Returns what is probably wrong with this URL, and what to do about it.
    ///
    /// No store needs this. `lockctl` does, to list the warnings among its findings. This is not
    /// public API.
    #[doc(hidden)]
    pub fn warnings(&self) -> Vec<(String, &'static str)> {
        const AS_WRITTEN: &str = "It counts as written, so a client without it uses other locks. \
            If it is a mistake, stop all clients before you correct it. If not, percent-encode it.";
        const SEPARATE: &str = "Write `&` between options, and wrap the URL only there.";

        let mut warnings = Vec::new();
        // A space inside a file's name is ordinary, but one at either end of a name is not.
        let has_stray_space = self.written_path.split('/').any(|name| name.trim() != name);
        let stray_space = has_stray_space.then_some("a space at the start or the end of a name");
        if let Some(oddity) = oddity(&self.written_path.replace(' ', "")).or(stray_space) {
            warnings.push((format!("the path in the URL contains {oddity}"), AS_WRITTEN));
        }

        for (index, option) in self.all_written().enumerate() {
            let (name, value) = option.split_once('=').unwrap_or_default();
            // Any other name could be the rest of a password.
            let what = match LOCATION_OPTIONS.contains(&name) {
                true => format!("the option `{name}`"),
                false => format!("option number {}", index + 1),
            };

            let matters = |inner: &String| is_tls_mode(inner) || NAMING_OPTIONS.contains(&&**inner);
            if let Some(oddity) = oddity(value).filter(|_| NAMING_OPTIONS.contains(&name)) {
                warnings.push((format!("{what} in the URL contains {oddity}"), AS_WRITTEN));
            } else if is_password(name) || value.contains("-----BEGIN") {
                // These can contain anything.
            } else if let Some(inner) = names_after(value, &[';', ',', ' ']).find(matters) {
                let warning = format!("`{inner}` has no effect, because it is part of {what}");
                warnings.push((warning, SEPARATE));
            } else if self.wrapped_options.iter().any(|wrapped| wrapped == name) {
                warnings.push((format!("{what} in the URL continues on the next line"), SEPARATE));
            }
        }

        if self.has_unused_system_roots() {
            let warning = "`sslrootcert=system` has no effect with this `sslmode`, so the server's \
                           certificate is not verified";
            warnings.push((warning.to_owned(), "Remove `sslmode`, or set it to `require`."));
        }
        warnings
    }

    /// Logs the warnings, once for this URL and all its clones.
    pub(crate) fn warn(&self) {
        if self.has_warned.set(()).is_ok() {
            for (warning, advice) in self.warnings() {
                tracing::warn!("{warning}. {advice}");
            }
        }
    }
}

/// Finds something that was not typed for its own sake, but left by an editor, a shell or a
/// template. Returns its description and its first character.
fn leftover(text: &str) -> Option<(&'static str, char)> {
    let is_invisible = |c: &char| {
        matches!(c, '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}')
            || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{3164}')
            || matches!(c, '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{e0000}'..='\u{e01ef}')
    };
    let starts_variable = |&(at, c): &(usize, char)| match c {
        '$' => text[at + 1..].starts_with(|next: char| next.is_alphabetic() || "{(".contains(next)),
        '{' => text[at + 1..].starts_with('{'),
        _ => c == '<',
    };

    if let Some(c) = text.chars().find(is_invisible) {
        Some(("an invisible character", c))
    } else if let Some((_, c)) = text.char_indices().find(starts_variable) {
        Some(("a variable that was not expanded", c))
    } else {
        text.chars().find(|c| "\"'`‘’“”".contains(*c)).map(|c| ("a quote", c))
    }
}

/// Names something that hardly ever belongs in a prefix or path, unless it is escaped.
fn oddity(text: &str) -> Option<&'static str> {
    if let Some((what, _)) = leftover(text) {
        Some(what)
    } else if text.contains(char::is_whitespace) {
        Some("a space")
    } else if text.contains('\\') {
        Some("a backslash")
    } else if text.contains("://") || text.contains('=') {
        Some("what looks like another URL or option")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a URL as the registry and a SQL store do together.
    fn read(text: &str) -> Result<(Option<String>, crate::backend::UrlOptions)> {
        let (url, prefix) = ProviderUrl::parse(text)?.without("prefix")?;
        let (url, _) = url.without("connect")?;
        Ok((prefix, url.connection_options(&["schema", "name", "sentinel_password"], &[])?))
    }

    #[test]
    fn oversized_prefix_is_rejected_before_it_is_examined() {
        let error = rejection(&format!("memory://?prefix='{}", "x".repeat(1 << 20)));
        assert!(error.ends_with("has 1048577 bytes; the limit is 256"), "{error}");
        assert!(read(&format!("memory://?prefix={}", "%3A".repeat(256))).is_ok());
    }

    fn rejection(text: &str) -> String {
        let error = read(text).err().unwrap_or_else(|| panic!("{text:?} is accepted")).to_string();
        assert!(!error.contains("hunter2"), "{error}");
        error
    }

    #[test]
    fn rejects_an_option_inside_another_value() {
        for (query, says) in [
            ("name=api?sslmode=require", "as in `&sslmode=`, or `%3F`"),
            ("name=api?x=1?ssl-mode=REQUIRED", "as in `&ssl-mode=`"),
            ("prefix=app:?sslmode=require", "write `prefix=app:%3Fsslmode=require`"),
            ("prefix=app:?connect=lazy", "write `prefix=app:%3Fconnect=lazy`"),
            ("connect=lazy?prefix=app:", "so stop all of them first"),
            ("prefix=app:?password=hunter2", "write that `?` as `%3F`"),
            ("name=hunter2?prefix=app:", "write that `?` as `%3F`"),
        ] {
            let error = rejection(&format!("s://h?{query}"));
            assert!(error.contains(says), "{query}: {error}");
        }
    }

    /// Covers E1.
    #[test]
    fn question_marks_keep_their_meaning_elsewhere() {
        for (written, prefix) in [("a?b", "a?b"), ("a?b=c", "a?b=c"), ("a%3Fname=c", "a?name=c")] {
            assert_eq!(read(&format!("s://h?prefix={written}")).unwrap().0.unwrap(), prefix);
        }
        for name in ["password", "sentinel_password"] {
            let (_, options) = read(&format!("s://h?{name}=a?sslmode=b")).unwrap();
            assert_eq!(options.get(name), Some("a?sslmode=b"));
        }
    }

    /// Covers E1.
    #[test]
    fn rejects_a_line_break_where_it_would_move_the_locks() {
        for (text, what) in [
            ("s://h/1?prefix=app:\ns://h/1?prefix=app:", "`prefix`"),
            ("s://h/1?prefix=app:\r\nPASSWORD=hunter2", "`prefix`"),
            ("s://h/1?prefix=app:\n  &name=a", "`prefix`"),
            ("s://h/1?prefix=\n\nEOF", "`prefix`"),
            ("s://h?schema=locks\nhunter2", "`schema`"),
            ("s://u:hunter2@h/app\ns://u:hunter2@h/app", "the path"),
            ("sqlite:///locks.db\nEOF", "the path"),
            ("k8s://billing\nnote", "the namespace"),
        ] {
            let error = rejection(text);
            assert!(error.contains(what) && error.contains("wrap the URL only"), "{error}");
        }

        for text in [
            "s://u:pass\nword@h\n/1\n?\nname=a\n&prefix=app:\n\t&\nschema=b\n",
            "kubernetes://billing\r\n?prefix=app:",
        ] {
            assert_eq!(read(text).unwrap().0.unwrap(), "app:");
            assert_eq!(ProviderUrl::parse(text).unwrap().warnings(), []);
        }
    }

    #[test]
    fn rejects_settings_in_the_host_or_after_the_path() {
        for (text, says) in [
            ("rediss://h:6380,password=hunter2=,ssl=True,abortConnect=False", "contains `=`"),
            ("redis+cluster://h,password=hunter2/x", "contains `=`"),
            ("postgres://h/app password=hunter2", "followed by a space"),
            ("redis://h/ -a hunter2", "followed by a space"),
            ("redis:hunter2@redis://h", "other text in front of"),
        ] {
            assert!(rejection(text).contains(says), "{text}");
        }
        for text in ["postgres://h/my - app", "sqlite:///a -b/c=d", "postgres://%2Fa%3Db/app"] {
            read(text).unwrap();
        }
    }

    /// Covers E1.
    #[test]
    fn rejects_leftovers_in_a_prefix_and_says_how_to_keep_its_keys() {
        for (prefix, says, from, to) in [
            ("\"app:\"", "a quote", "\"", "%22"),
            ("'my app:'", "a quote", "'", "%27"),
            ("app:”", "each U+201D", "”", "%E2%80%9D"),
            ("%2\";password=hunter2", "a quote", "\"", "%22"),
            ("${APP}:", "not expanded", "$", "%24"),
            ("$APP:$(env):", "each `$`", "$", "%24"),
            ("{{.app}}:", "not expanded", "{", "%7B"),
            ("<app>:", "not expanded", "<", "%3C"),
            ("app\u{200b}:", "an invisible character", "\u{200b}", "%E2%80%8B"),
        ] {
            let error = rejection(&format!("s://h?prefix={prefix}&name=a"));
            assert!(error.contains(says) && error.ends_with(&format!("as `{to}`")), "{error}");

            let encoded = format!("s://h?prefix={}&name=a", prefix.replace(from, to));
            assert_eq!(read(&encoded).unwrap().0.unwrap(), prefix);
        }

        let url = ProviderUrl::parse("s://h?keyPrefix=${APP}:").unwrap();
        assert!(url.options_or(&["prefix"], &[("keyPrefix", "prefix")]).is_err());
    }

    #[test]
    fn ordinary_prefixes_and_other_options_have_no_leftovers() {
        for prefix in ["{app}:", "app$:", "$1:", "größe/", "锁:"] {
            let text = format!("\u{feff}\"s://h?password='${{a}}'&name=$a&prefix={prefix}\"\n");
            assert_eq!(read(&text).unwrap().0.unwrap(), prefix);
        }
    }

    #[test]
    fn warns_of_a_suspicious_value_and_keeps_its_meaning() {
        for (prefix, says) in [
            ("app: ", "a space"),
            ("app:\\", "a backslash"),
            ("app:;password=hunter2", "another URL or option"),
        ] {
            let text = format!("s://h?prefix={prefix}&name=a");
            assert_eq!(read(&text).unwrap().0.unwrap(), prefix);
            let warnings = format!("{:?}", ProviderUrl::parse(&text).unwrap().warnings());
            assert!(warnings.contains(says) && !warnings.contains("hunter2"), "{warnings}");
        }

        for (text, count) in [
            ("s://h/${DB}", 1),
            ("s://h?schema=\"locks\"", 1),
            ("sqlite:///locks.db \n?prefix=a", 1),
            ("sqlite:///data /locks.db", 1),
            ("s://h?name=a;sslmode=require", 1),
            ("s://h?name=a\nsslmode=require", 1),
            ("s://h?sslrootcert=system&sslmode=prefer", 1),
            ("s://h?sslrootcert=system&sslmode=require", 0),
            ("s://h/my app?prefix={app}%20%22:&name=a b&password=a;ssl=b", 0),
        ] {
            assert_eq!(ProviderUrl::parse(text).unwrap().warnings().len(), count, "{text}");
        }
    }
}

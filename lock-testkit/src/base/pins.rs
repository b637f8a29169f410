//! The list of cases that a suite expects to skip.

use std::sync::Arc;

use crate::base::skip::{Skip, SkipKind};

/// The word that makes a list strict.
const STRICT: &str = "@strict";

/// The cases that a suite expects to skip. The default expects nothing and accepts any skip.
#[derive(Clone, Default)]
pub(crate) struct Pins {
    cases: Option<Arc<[String]>>,
    is_strict: bool,
    is_virtual: bool,
}

impl Pins {
    /// Parses case names separated by whitespace. `#` starts a comment.
    pub(crate) fn parse(list: &str) -> Self {
        let list = list.trim_start_matches('\u{feff}'); // some Windows editors add a BOM
        let lines = list.lines().map(|line| line.split('#').next().unwrap_or_default());
        let words = lines.flat_map(str::split_whitespace);
        let cases = words.clone().filter(|word| *word != STRICT).map(str::to_owned).collect();
        let is_strict = words.into_iter().any(|word| word == STRICT);
        Self { cases: Some(cases), is_strict, is_virtual: false }
    }

    /// Returns the pins for a suite that runs in virtual time, if `is_virtual` is set.
    pub(crate) fn in_virtual_time(self, is_virtual: bool) -> Self {
        Self { is_virtual, ..self }
    }

    /// Compares the result of one of the cases in `all` with the list.
    pub(crate) fn check(
        &self,
        case: &str,
        skip: Option<&Skip>,
        all: &[&str],
    ) -> Result<(), String> {
        let Some(pinned) = &self.cases else { return Ok(()) };
        if let Some(unknown) = pinned.iter().find(|name| !all.contains(&name.as_str())) {
            return Err(format!(
                "`pin_skips` lists `{unknown}`, which is not a case of this suite"
            ));
        }

        match (skip, pinned.iter().any(|name| name == case)) {
            (Some(skip), false) if self.covers(skip) => Err(format!(
                "`{case}` was skipped because {}, but `pin_skips` does not list it; provide what \
                 is missing, or add the case to the list",
                skip.reason
            )),
            (None, true) => Err(format!(
                "`{case}` passed, but `pin_skips` expects it to be skipped; remove it from the \
                 list"
            )),
            _ => Ok(()),
        }
    }

    /// Returns whether the list must name a case that is skipped in this way.
    fn covers(&self, skip: &Skip) -> bool {
        match skip.kind {
            SkipKind::Unsupported => true,
            SkipKind::OptIn => self.is_strict,
            // Whether these cases run is up to the environment, not to the subject.
            SkipKind::Lengthy => false,
            SkipKind::Slow | SkipKind::Inconclusive => self.is_strict && self.is_virtual,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_strict_list_pins_more_than_unsupported_cases() {
        let is_pinned = |list, is_virtual, kind, reason: &str| {
            let skip = Skip { kind, reason: reason.to_owned() };
            let pins = Pins::parse(list).in_virtual_time(is_virtual);
            pins.check("a", Some(&skip), &["a"]).is_err()
        };

        for (kind, reason, in_real_time, in_virtual_time) in [
            (SkipKind::Unsupported, "it needs a hook", true, true),
            (SkipKind::OptIn, "it needs batches", true, true),
            (SkipKind::Lengthy, "it takes minutes", false, false),
            (SkipKind::Slow, "it stalled", false, true),
            (SkipKind::Inconclusive, "nobody raced", false, true),
        ] {
            for (is_virtual, expected) in [(false, in_real_time), (true, in_virtual_time)] {
                assert_eq!(is_pinned("@strict", is_virtual, kind, reason), expected, "{reason}");
                assert!(!is_pinned("@strict a", is_virtual, kind, reason), "{reason}");
                let is_unsupported = kind == SkipKind::Unsupported;
                assert_eq!(is_pinned("", is_virtual, kind, reason), is_unsupported, "{reason}");
            }
        }
    }
}

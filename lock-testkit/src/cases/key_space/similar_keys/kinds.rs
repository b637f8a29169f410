//! The ways in which storage confuses names, and the fragments that reveal each.

use std::collections::HashSet;

use fastrand::Rng;

/// This many rounds try every position and every length of a key, and every escape character.
pub(super) const ROUNDS: usize = 16;

/// What long keys are filled with. Most of these grow when they are escaped.
pub(super) const PADDINGS: [&str; 6] = ["k", "k/", "K ", "é", "漢", "🔒"];

/// A kind of similarity between keys.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    /// Characters that are replaced, dropped, collapsed or read as patterns.
    Punctuation,
    /// A character and its usual escaped forms.
    Escapes,
    /// Single characters, and the pairs that a home-made escape might turn them into.
    ShortEscapes,
    /// Letters that case folding, normalization, a collation or a narrow encoding merges.
    Letters,
    /// Text that means the same in a path, a URL or a hash.
    Equivalents,
    /// Endings that are trimmed, or that name the store's own records.
    Endings,
    /// Beginnings that are trimmed, or that name the store's own records.
    Beginnings,
    /// All short strings over a random alphabet.
    SmallAlphabet,
    /// Keys of the maximum length that differ in one byte.
    Positions,
    /// Keys that differ only in their length.
    Lengths,
    /// The same, with characters that take several bytes or need escaping.
    WideLengths,
}

pub(super) const KINDS: [Kind; 11] = [
    Kind::Punctuation,
    Kind::Escapes,
    Kind::ShortEscapes,
    Kind::Letters,
    Kind::Equivalents,
    Kind::Endings,
    Kind::Beginnings,
    Kind::SmallAlphabet,
    Kind::Positions,
    Kind::Lengths,
    Kind::WideLengths,
];

/// Where in a key the fragment is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Place {
    Start,
    Middle,
    End,
    /// The fragment is the whole key, apart from a salt at either end.
    Everywhere,
}

const PUNCTUATION: &str = r##"/_-.: !"#$%&'()*+,;<=>?@[\]^`{|}~"##;

/// Characters that stores escape, and that they escape with. Each round takes one of each.
const ESCAPED: [char; ROUNDS] =
    [':', ' ', 'é', '.', 'A', '{', '%', '}', '*', '\\', '#', '?', '_', '"', '\'', '🔒'];
const ESCAPERS: [char; ROUNDS] =
    ['_', '$', '-', '!', '~', '^', '%', '@', '\\', '#', '.', ':', '=', ',', '+', ';'];

#[rustfmt::skip]
const LETTERS: &[&str] = &[
    // Case, accents and normalization.
    "a", "A", "á", "à", "Á", "a\u{301}", "\u{ff41}", "\u{430}", "ss", "ß", "fi", "\u{fb01}", "i", "ı",
    "σ", "ς", "k", "\u{212a}", "か", "カ",
    // The low 8 or 16 bits of these are those of `a`, and the last two have the same hex digits.
    "\u{161}", "\u{10061}", "ab", "\u{6162}",
    // Characters that an encoding or a collation lacks, and their usual substitutes.
    "漢", "字", "🔒", "🔓", "?", "_", "\u{fffd}", "Ã¡",
    // Characters that count as blank, and the ends of ranges.
    "", " ", "\u{a0}", "\u{3000}", "\u{200b}", "\u{ad}", "\u{feff}", "~", "¿", "ÿ", "Ā",
];

#[rustfmt::skip]
const EQUIVALENTS: &[&str] = &[
    // Paths, extensions and URLs.
    "", "/", "//", "/./", "/x/../", "/../", "\\", "/x/", "/y/", ".x.", ".y.", ".x", ".y", "?x", "?y",
    "#x", "#y", "{x}", "{y}", "{x}y", ":x:", ":y:",
    // Numbers.
    "1", "01", "1.0",
    // Collisions of sums, of XOR, of the base-31 and base-33 hashes, and of CRC-32.
    "xy", "yx", "xx", "yy", "Aa", "BB", "aB", "b!", "plumless", "buckeroo",
];

const EDGES: [&str; 14] =
    ["", " ", "  ", "\u{a0}", "/", "//", ".", "..", ":", "-", "_", "0", "+", "="];

#[rustfmt::skip]
const RECORDS: [&str; 14] = [
    "lock", "locks", "value", "v", "queue", "fence", "token", "owner", "meta", "undo", "tombstone",
    "tmp", "json", "1",
];
const SEPARATORS: [char; 5] = [':', '/', '.', '-', '_'];

impl Kind {
    pub(super) fn place(self) -> Place {
        match self {
            Self::Beginnings => Place::Start,
            Self::Endings | Self::Lengths | Self::WideLengths => Place::End,
            Self::Positions => Place::Everywhere,
            _ => Place::Middle,
        }
    }

    /// Returns whether the fragments are short enough to be surrounded with padding.
    pub(super) fn is_padded(self) -> bool {
        !matches!(self, Self::Positions | Self::Lengths | Self::WideLengths)
    }

    /// Returns distinct fragments, for keys with `room` bytes beside one salt.
    pub(super) fn fragments(self, round: usize, room: usize, rng: &mut Rng) -> Vec<String> {
        let turn = round % ROUNDS;
        let separator = SEPARATORS[round % SEPARATORS.len()];
        let mut punctuation = || char::from(pick(rng, PUNCTUATION.as_bytes()));
        // Leave room for the text that precedes a fragment.
        let longest = room.saturating_sub(2);

        distinct(match self {
            Self::Punctuation => {
                let doubled = "_-./: \\%'".chars().map(|one| format!("{one}{one}"));
                singles().chain(doubled).collect()
            }
            Self::Escapes => {
                let others = (round > 0).then(punctuation);
                ['/', ESCAPED[turn]].into_iter().chain(others).flat_map(escapes).collect()
            }
            Self::ShortEscapes => {
                let escaper = ESCAPERS[turn];
                let codes = "012acdpsux/:.-_".chars().chain([escaper]);
                singles().chain(codes.map(|code| format!("{escaper}{code}"))).collect()
            }
            Self::Letters => owned(LETTERS).collect(),
            Self::Equivalents => owned(EQUIVALENTS).collect(),
            Self::Endings => {
                let records = RECORDS.map(|name| format!("{separator}{name}"));
                owned(&EDGES).chain(owned(&[".lock", "/b", "/b/c"])).chain(records).collect()
            }
            Self::Beginnings => {
                let records = RECORDS.map(|name| format!("{name}{separator}"));
                owned(&EDGES).chain(owned(&["./", "../", "a", "A"])).chain(records).collect()
            }
            Self::SmallAlphabet => words(['_', punctuation(), punctuation()]),
            Self::Positions => changed_bytes(room.saturating_sub(super::SALT_LEN), turn),
            Self::Lengths => (turn..=longest).step_by(ROUNDS).map(|len| "k".repeat(len)).collect(),
            Self::WideLengths => {
                let parts = 0..rng.u8(1..=3);
                let pattern: String = parts.map(|_| pick(rng, &PADDINGS[1..])).collect();
                beginnings(&pattern, longest)
            }
        })
    }
}

/// Returns a random element. It draws a `u32`, so that a seed means the same on every platform.
pub(super) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.u32(..) as usize % choices.len()]
}

fn owned<'a>(texts: &'a [&str]) -> impl Iterator<Item = String> + 'a {
    texts.iter().map(|text| (*text).to_owned())
}

fn distinct(mut fragments: Vec<String>) -> Vec<String> {
    let mut seen = HashSet::new();
    fragments.retain(|fragment| seen.insert(fragment.clone()));
    fragments
}

fn singles() -> impl Iterator<Item = String> {
    PUNCTUATION.chars().chain(['A', 'x']).map(String::from).chain([String::new()])
}

/// Returns a character and the ways to escape it.
fn escapes(character: char) -> Vec<String> {
    let plain = character.to_string();
    let code = u32::from(character);
    let mut forms = vec![
        format!("\\{character}"),
        format!("\\u{code:04x}"),
        format!("_x{code:04X}_"),
        format!("&#{code};"),
    ];
    for escaper in ["%", "%25", "=", "_", "-", ".", "~", "\\x", ""] {
        forms.push(plain.bytes().map(|byte| format!("{escaper}{byte:02x}")).collect());
        forms.push(plain.bytes().map(|byte| format!("{escaper}{byte:02X}")).collect());
    }
    forms.insert(0, plain);
    forms
}

/// Returns every string of one to three of these characters.
fn words(alphabet: [char; 3]) -> Vec<String> {
    let mut words = Vec::new();
    for first in alphabet {
        words.push(first.to_string());
        for second in alphabet {
            words.push(format!("{first}{second}"));
            words.extend(alphabet.map(|third| format!("{first}{second}{third}")));
        }
    }
    words
}

/// Returns a text of `len` bytes, and copies that differ from it at this round's positions.
fn changed_bytes(len: usize, turn: usize) -> Vec<String> {
    let changed = |at| format!("{}x{}", "k".repeat(at), "k".repeat(len - at - 1));
    ["k".repeat(len)].into_iter().chain((turn..len).step_by(ROUNDS).map(changed)).collect()
}

/// Returns a dozen beginnings of a repeated pattern, each with two different last letters.
fn beginnings(pattern: &str, max_len: usize) -> Vec<String> {
    let text = pattern.repeat(max_len / pattern.len() + 1);
    let ends = (1..=12).map(|step| max_len.saturating_sub(1) * step * step / 144);
    let starts = ends.filter_map(|end| (0..=end).rev().find_map(|end| text.get(..end)));
    starts.flat_map(|start| [format!("{start}x"), format!("{start}y")]).collect()
}

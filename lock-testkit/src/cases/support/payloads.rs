//! Contents for metadata and values that ordinary storage tends to rewrite.

/// A store that recognizes a format looks at the whole payload, so each format has its own.
pub(in crate::cases) const REWRITABLE: [&[u8]; 12] = [
    // Numbers, which a dynamically typed column or script parses and prints again.
    b"007",
    b"1.50",
    b"18446744073709551617",
    // JSON, which a document store puts into its canonical form.
    b"null",
    br#"{"b": 1.0, "a": 2, "a": "\u00e9"}"#,
    // Line ends and padding.
    b" a\r\nb\rc\n\t ",
    b"\0a\0",
    // Escapes, quotes and separators.
    br#"\x00\n\\%41+&amp;"'$1%s"#,
    b"a,b;c:d|e=\x1e\x1f",
    // Text that changes when it is normalized, or stored in a narrow character set.
    "\u{feff}E\u{301}\u{1f512}".as_bytes(),
    // Bytes that are not UTF-8, and text that looks like their encoding.
    b"\xff\xc3(\xed\xa0\x80",
    b"0x41",
];

/// Shows the start and the length of a payload.
pub(in crate::cases) fn describe(payload: &[u8]) -> String {
    let start = &payload[..payload.len().min(40)];
    format!("\"{}\" ({} bytes)", start.escape_ascii(), payload.len())
}

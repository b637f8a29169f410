//! A line that a watch keeps up to date.
//!
//! Every client in a crowd gets an event for every other one, so an event must not cost time in
//! proportion to the length of the line.

use std::collections::HashMap;

use bytes::Bytes;

use crate::line::Line;
use crate::net::proto::Event;
use crate::net::txn::Span;

#[derive(Default)]
pub(crate) struct Watched {
    line: Line,
    /// The revision that created each entry, by which the line is sorted.
    created: HashMap<Bytes, i64>,
}

impl Watched {
    pub(crate) fn new(line: Line) -> Self {
        let created = line.entries.iter().map(|entry| (entry.key.clone(), entry.created)).collect();
        Self { line, created }
    }

    pub(crate) fn line(&self) -> &Line {
        &self.line
    }

    pub(crate) fn position(&self, key: &Bytes) -> Option<usize> {
        let created = *self.created.get(key)?;
        let entries = &self.line.entries;
        // One transaction can create several keys.
        let first = entries.partition_point(|entry| entry.created < created);
        Some(first + entries[first..].iter().position(|entry| entry.key == key)?)
    }

    /// Applies the events of a watch, except those that the line already reflects.
    pub(crate) fn apply(&mut self, span: &Span, events: Vec<Event>) {
        let known = self.line.revision;
        for Event { is_delete, kv } in events.into_iter().filter(|one| one.kv.mod_revision > known)
        {
            self.line.revision = kv.mod_revision;
            if let Some(index) = self.position(&kv.key) {
                self.line.entries.remove(index);
                self.created.remove(&kv.key);
            }

            if !is_delete && let Some(entry) = self.line.entry(span, kv) {
                let entries = &mut self.line.entries;
                let index = entries.partition_point(|other| other.created <= entry.created);
                self.created.insert(entry.key.clone(), entry.created);
                entries.insert(index, entry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::proto::KeyValue;

    /// Covers M3.
    #[test]
    fn entries_stay_in_the_order_of_their_creation() {
        let span = Span::prefixed("k/".into());
        let kv = |name: &str, create_revision, mod_revision| KeyValue {
            key: format!("k/{name}").into(),
            create_revision,
            mod_revision,
            value: Bytes::new(),
            lease: 1,
        };
        let put =
            |name, created, modified| Event { is_delete: false, kv: kv(name, created, modified) };
        let delete = |name, modified| Event { is_delete: true, kv: kv(name, 0, modified) };

        let mut watched = Watched::new(Line::new(&span, 2, vec![kv("b", 2, 2), kv("z", 1, 1)]));
        let known = put("old", 2, 2);
        let together = [put("c", 3, 3), put("d", 3, 3), put("nested/e", 3, 3)];
        watched.apply(&span, [known].into_iter().chain(together).collect());
        watched.apply(&span, vec![put("b", 2, 4), delete("z", 5), put("z", 6, 6)]);

        let position = |name| watched.position(&format!("k/{name}").into());
        let positions = ["b", "c", "d", "z", "old"].map(position);
        assert_eq!(positions, [Some(0), Some(1), Some(2), Some(3), None]);
        assert!(watched.line().has_nested && watched.line().entries.len() == 4);
    }
}

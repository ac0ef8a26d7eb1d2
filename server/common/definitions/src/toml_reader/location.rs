//! Finds the line of a value after its table has been read, for errors that later validation finds.

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{Reader, Section};

/// The location of a table in a file.
pub struct TableLocation<'t, 'i> {
    path: String,
    table: &'t DeTable<'i>,
    offset: usize,
}

impl<'t, 'i> Section<'t, 'i> {
    /// The location of this table.
    pub fn location(&self) -> TableLocation<'t, 'i> {
        TableLocation { path: self.path.clone(), table: self.table, offset: self.offset }
    }
}

impl<'t, 'i> TableLocation<'t, 'i> {
    /// The line on which the table begins.
    pub fn line(&self, reader: &Reader<'i>) -> usize {
        reader.lines.line(self.offset)
    }

    /// The `name` of each table in the list under a key. A table without a name yields `""`, so that indexes
    /// match the list.
    pub fn names(&self, key: &str) -> impl Iterator<Item = &'t str> {
        let tables = self.table.get(key).and_then(|list| list.get_ref().as_array());
        tables.into_iter().flatten().map(|table| {
            let table = table.get_ref().as_table();
            table.and_then(|table| table.get("name")?.get_ref().as_str()).unwrap_or_default()
        })
    }

    /// The offset of the value at a path such as `limit[2].period`. For an absent value, the offset of its
    /// nearest parent.
    fn offset_of(&self, path: &str) -> usize {
        let mut offset = self.offset;
        let mut table = Some(self.table);
        for part in path.split('.') {
            let Some(value) = table.and_then(|table| find(table, part)) else { break };
            offset = value.span().start;
            table = value.get_ref().as_table();
        }
        offset
    }
}

/// The value under `limit` or `limit[2]`.
fn find<'t, 'i>(table: &'t DeTable<'i>, part: &str) -> Option<&'t Spanned<DeValue<'i>>> {
    let Some((key, index)) = part.trim_end_matches(']').split_once('[') else { return table.get(part) };
    table.get(key)?.get_ref().as_array()?.get(index.parse::<usize>().ok()?)
}

impl<'i> Reader<'i> {
    /// Records that a value of a table that was read before is wrong.
    pub fn reject_at(
        &mut self,
        location: &TableLocation<'_, 'i>,
        path: &str,
        problem: impl std::fmt::Display,
    ) {
        self.fault(format!("{}.{path}", location.path), location.offset_of(path), problem);
    }
}

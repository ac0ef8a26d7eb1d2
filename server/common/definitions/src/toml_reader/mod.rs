//! Reads TOML so that *all* faults of a file are reported at once, each with its line and its key, and an
//! unknown key with the nearest known one. Deserializing with serde would stop at the first.
//!
//! To read a file, call [`parse`] and wrap the result with [`Section::root`]. Ask a [`Reader`] for each key
//! that a section may have, and then call [`Reader::finish`], which reports all other keys.
//! [`Reader::into_faults`] returns the faults.
//!
//! The lifetime `'i` is that of the input text, and `'t` is that of the parsed table.

mod fault;
mod location;
mod syntax;
mod values;

use std::{collections::BTreeSet, fmt, str::FromStr};

use toml::{
    Spanned,
    de::{DeInteger, DeString, DeTable, DeValue},
};

use crate::nearest::{did_you_mean, nearest};
use fault::LineEnds;
use syntax::{thousands_hint, without_separators};

pub use self::{fault::Fault, location::TableLocation, syntax::parse};
pub use crate::nearest::unknown;

/// Reads the values of a parsed file, and collects its faults. A method returns `None` or an empty list if
/// its key is absent. It also does so for an invalid value, after recording a fault.
pub struct Reader<'i> {
    text: &'i str,
    lines: LineEnds,
    faults: Vec<Fault>,
}

/// A table that is being read. It records which keys were read, so that [`Reader::finish`] can refuse the
/// others as unknown.
pub struct Section<'t, 'i> {
    /// Such as `resource[2].limit[0]`. Empty for the whole file.
    path: String,
    table: &'t DeTable<'i>,
    /// The byte offset at which the table begins.
    offset: usize,
    /// The keys that were asked for, including absent ones. So these are all keys that the table may have.
    read_keys: BTreeSet<String>,
}

impl<'i> Reader<'i> {
    /// A reader without faults.
    pub fn new(text: &'i str) -> Reader<'i> {
        Reader { text, lines: LineEnds::new(text), faults: Vec::new() }
    }

    /// All faults, ordered by line.
    pub fn into_faults(mut self) -> Vec<Fault> {
        self.faults.sort_by_key(|fault| fault.line);
        self.faults
    }

    /// Whether there are no faults so far.
    pub fn is_faultless(&self) -> bool {
        self.faults.is_empty()
    }

    /// The table under a key.
    pub fn section<'t>(&mut self, section: &mut Section<'t, 'i>, key: &str) -> Option<Section<'t, 'i>> {
        let value = section.take(key)?;
        if is_list_of_tables(value.get_ref()) {
            let header = header(&section.path_of(key));
            self.reject(
                section,
                key,
                format_args!("is a single table: write [{header}], with single brackets"),
            );
            return None;
        }
        self.table(value, section.path_of(key))
    }

    /// The tables of an array under a key, such as `[[resource]]`.
    pub fn sections<'t>(&mut self, section: &mut Section<'t, 'i>, key: &str) -> Vec<Section<'t, 'i>> {
        if section.table.get(key).is_some_and(|value| value.get_ref().is_table()) {
            self.reject_single_table(section, key);
            return Vec::new();
        }
        let items = self.array(section, key).unwrap_or_default();
        items.into_iter().filter_map(|(path, value)| self.table(value, path)).collect()
    }

    /// Any value that parses from a string, such as a duration or an address.
    pub fn text<T>(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Option<T>
    where
        T: FromStr<Err: fmt::Display>,
    {
        let value = section.take(key)?;
        self.parse_string(value, section.path_of(key))
    }

    fn parse_string<T>(&mut self, value: &Spanned<DeValue<'i>>, path: String) -> Option<T>
    where
        T: FromStr<Err: fmt::Display>,
    {
        let Some(text) = value.get_ref().as_str() else {
            self.reject_wrong_type(path, value, "a quoted string");
            return None;
        };

        match text.parse() {
            Ok(parsed) => Some(parsed),
            Err(error) => {
                self.fault(path, value.span().start, error);
                None
            }
        }
    }

    /// An integer that fits its type.
    pub fn integer<T: TryFrom<i64>>(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Option<T> {
        let value = section.take(key)?;
        let Some(integer) = value.get_ref().as_integer() else {
            match integer_hint(value.get_ref()) {
                Some(hint) => self.reject(section, key, format_args!("must be an integer: {hint}")),
                None => self.reject_wrong_type(section.path_of(key), value, "an integer"),
            }
            return None;
        };

        let fitting = convert_integer(integer);
        if fitting.is_none() {
            self.fault(section.path_of(key), value.span().start, "is negative or too large");
        }
        fitting
    }

    /// `true` or `false`.
    pub fn boolean(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Option<bool> {
        let value = section.take(key)?;
        let boolean = value.get_ref().as_bool();
        if boolean.is_none() {
            self.reject_wrong_type(section.path_of(key), value, "true or false");
        }
        boolean
    }

    /// A list of strings.
    pub fn texts(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Option<Vec<String>> {
        let mut texts = Vec::new();
        for (path, value) in self.array(section, key)? {
            match value.get_ref().as_str() {
                Some(text) => texts.push(text.to_owned()),
                None => self.reject_wrong_type(path, value, "a quoted string"),
            }
        }
        Some(texts)
    }

    /// A list of integers that fit their type.
    pub fn integers<T: TryFrom<i64>>(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Option<Vec<T>> {
        let mut integers = Vec::new();
        for (path, value) in self.array(section, key)? {
            match value.get_ref().as_integer().and_then(convert_integer) {
                Some(integer) => integers.push(integer),
                None => self.fault(
                    path,
                    value.span().start,
                    "must be an integer that is neither negative nor too large",
                ),
            }
        }
        Some(integers)
    }

    /// A string or a list of strings, each of which parses as a `T`.
    pub fn each_text<T>(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Vec<T>
    where
        T: FromStr<Err: fmt::Display>,
    {
        if !section.has_list(key) {
            return self.text(section, key).into_iter().collect();
        }
        let items = self.array(section, key).unwrap_or_default();
        items.into_iter().filter_map(|(path, value)| self.parse_string(value, path)).collect()
    }

    /// One of a few words; returns its meaning.
    pub fn word<T: Copy>(
        &mut self,
        section: &mut Section<'_, 'i>,
        key: &str,
        words: &[(impl AsRef<str>, T)],
    ) -> Option<T> {
        let text: String = self.text(section, key)?;
        let meaning = words.iter().find(|(word, _)| word.as_ref() == text).map(|(_, meaning)| *meaning);
        if meaning.is_none() {
            let hint = unknown(&text, words.iter().map(|(word, _)| word.as_ref()));
            self.reject(section, key, hint);
        }
        meaning
    }

    /// Records that the value of a key is wrong or absent, for a reason that the caller has found.
    pub fn reject(&mut self, section: &Section<'_, 'i>, key: &str, problem: impl fmt::Display) {
        let offset = section.table.get(key).map_or(section.offset, |value| value.span().start);
        self.fault(section.path_of(key), offset, problem);
    }

    /// Reports the keys that were not read as unknown.
    pub fn finish(&mut self, section: Section<'_, 'i>) {
        let known: Vec<&str> = section.read_keys.iter().map(String::as_str).collect();
        for key in section.unread() {
            self.reject_unknown_key(&section, key, &known);
        }
    }

    /// Like `finish`, for a table that lacks a key such as `kind`, whose value determines which other keys
    /// are allowed. Reports only misspellings of that `missing` key.
    pub fn finish_without(&mut self, section: Section<'_, 'i>, missing: &str) {
        for key in section.unread().filter(|key| nearest(key.get_ref(), [missing].into_iter()).is_some()) {
            self.reject_unknown_key(&section, key, &[missing]);
        }
    }

    /// Records that a key has one table where a list of tables is expected, and marks the key as read.
    fn reject_single_table(&mut self, section: &mut Section<'_, 'i>, key: &str) {
        let path = section.path_of(key);
        let is_inline =
            section.take(key).is_some_and(|value| self.text[value.span().start..].starts_with('{'));
        let hint = if is_inline {
            format!("write {key} = [{{ … }}], with brackets around the braces")
        } else {
            format!("write [[{}]], with double brackets", header(&path))
        };
        self.reject(section, key, format_args!("is a list: {hint}"));
    }

    fn reject_unknown_key(&mut self, section: &Section<'_, 'i>, key: &Spanned<DeString<'i>>, known: &[&str]) {
        let name: &str = key.get_ref();
        if let Some(near) = nearest(name, known.iter().copied()).filter(|near| !section.has(near)) {
            // Do not also report the intended key as missing.
            let missing = section.path_of(near);
            self.faults.retain(|fault| fault.key != missing);
        }
        let hint = did_you_mean(name, known.iter().copied());
        self.fault(section.path_of(name), key.span().start, format_args!("unknown key; {hint}"));
    }

    /// The items of the list under a key, each with its path.
    fn array<'t>(
        &mut self,
        section: &mut Section<'t, 'i>,
        key: &str,
    ) -> Option<Vec<(String, &'t Spanned<DeValue<'i>>)>> {
        let value = section.take(key)?;
        let Some(items) = value.get_ref().as_array() else {
            self.reject_wrong_type(section.path_of(key), value, "a list");
            return None;
        };
        let path = section.path_of(key);
        Some(items.iter().enumerate().map(|(index, item)| (format!("{path}[{index}]"), item)).collect())
    }

    fn table<'t>(&mut self, value: &'t Spanned<DeValue<'i>>, path: String) -> Option<Section<'t, 'i>> {
        let Some(table) = value.get_ref().as_table() else {
            self.reject_wrong_type(path, value, "a table");
            return None;
        };
        Some(Section { path, table, offset: value.span().start, read_keys: BTreeSet::new() })
    }

    fn reject_wrong_type(&mut self, path: String, value: &Spanned<DeValue<'i>>, wanted: &str) {
        let found = value.get_ref().type_str();
        self.fault(path, value.span().start, format_args!("must be {wanted}, not {found}"));
    }

    /// Records a fault of the value at `path`, which begins at the byte `offset` of the text.
    fn fault(&mut self, path: String, offset: usize, problem: impl fmt::Display) {
        let line = Some(self.lines.line(offset));
        self.faults.push(Fault { line, key: path, problem: problem.to_string() });
    }
}

impl<'t, 'i> Section<'t, 'i> {
    /// A whole file.
    pub fn root(table: &'t Spanned<DeTable<'i>>) -> Section<'t, 'i> {
        Section { path: String::new(), table: table.get_ref(), offset: 0, read_keys: BTreeSet::new() }
    }

    /// The line on which the table begins.
    pub fn line(&self, reader: &Reader<'i>) -> usize {
        reader.lines.line(self.offset)
    }

    /// Whether a key is there.
    pub fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Whether a key has been read.
    pub fn was_read(&self, key: &str) -> bool {
        self.read_keys.contains(key)
    }

    /// The string under a key, without marking the key as read.
    pub fn peek_text(&self, key: &str) -> Option<&'t str> {
        self.table.get(key)?.get_ref().as_str()
    }

    /// Marks a key as read, so that it is not reported as unknown. Always returns `None`.
    pub fn skip<T>(&mut self, key: &str) -> Option<T> {
        self.read_keys.insert(key.to_owned());
        None
    }

    /// Whether a key is there, and is `true` or `false`.
    pub fn has_boolean(&self, key: &str) -> bool {
        self.table.get(key).is_some_and(|value| value.get_ref().as_bool().is_some())
    }

    /// Whether a key is there, and is a list.
    pub fn has_list(&self, key: &str) -> bool {
        self.table.get(key).is_some_and(|value| value.get_ref().as_array().is_some())
    }

    /// Whether a key is there, and is a string or a list that begins with one.
    pub fn has_text(&self, key: &str) -> bool {
        match self.table.get(key).map(Spanned::get_ref) {
            Some(DeValue::String(_)) => true,
            Some(DeValue::Array(items)) => {
                items.first().is_some_and(|first| first.get_ref().as_str().is_some())
            }
            _ => false,
        }
    }

    /// Marks a key as read, and returns its value.
    fn take(&mut self, key: &str) -> Option<&'t Spanned<DeValue<'i>>> {
        self.read_keys.insert(key.to_owned());
        self.table.get(key)
    }

    fn unread(&self) -> impl Iterator<Item = &'t Spanned<DeString<'i>>> {
        self.table.keys().filter(|key| !self.read_keys.contains(&**key.get_ref()))
    }

    fn path_of(&self, key: &str) -> String {
        match self.path.as_str() {
            "" => key.to_owned(),
            path => format!("{path}.{key}"),
        }
    }
}

fn is_list_of_tables(value: &DeValue<'_>) -> bool {
    value.as_array().is_some_and(|items| items.iter().all(|item| item.get_ref().is_table()))
}

/// Returns `None` if the integer does not fit into `T`.
fn convert_integer<T: TryFrom<i64>>(integer: &DeInteger<'_>) -> Option<T> {
    let parsed = i64::from_str_radix(integer.as_str(), integer.radix()).ok()?;
    T::try_from(parsed).ok()
}

/// The header of a table in a file: its path without list indexes.
fn header(path: &str) -> String {
    let parts = path.split('.').map(|part| part.split('[').next().unwrap_or_default());
    parts.collect::<Vec<_>>().join(".")
}

/// A hint for a value that was meant as an integer, such as `1.000` or `"25"`.
fn integer_hint(value: &DeValue<'_>) -> Option<String> {
    if let Some(float) = value.as_float() {
        return without_separators(float.as_str()).map(|number| thousands_hint(&number));
    }
    let text = value.as_str()?.trim();
    let number = without_separators(text).unwrap_or_else(|| text.replace('_', ""));
    if number.parse::<i64>().is_ok() { Some(format!("write {number}, without quotes")) } else { None }
}

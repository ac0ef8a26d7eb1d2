//! Reads JSON Lines: one object in each line.

use std::{
    fmt,
    io::{BufRead, BufReader, Read},
};

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::{
    ROW_BYTES_MAX, ReadError, Result,
    row::Cell,
    temp_file_error,
    text::{Reader, Text},
};

/// The fields of a line, in their order.
pub struct Object(pub Vec<(String, Cell)>);

/// The objects with the numbers of their lines. Ends after the first error, because a read error could repeat
/// forever.
pub fn objects(text: &Text) -> impl Iterator<Item = Result<(u64, Object), ReadError>> {
    let mut lines = Lines { reader: BufReader::new(text.reader()), line: Vec::new(), number: 0 };
    let mut has_failed = false;
    std::iter::from_fn(move || {
        if has_failed {
            return None;
        }
        let object = lines.next_object();
        has_failed = object.is_err();
        object.transpose()
    })
}

struct Lines<'t> {
    reader: BufReader<Reader<'t>>,
    /// The last line that was read, and its number.
    line: Vec<u8>,
    number: u64,
}

impl Lines<'_> {
    /// Parses the next line that is not empty.
    fn next_object(&mut self) -> Result<Option<(u64, Object)>, ReadError> {
        loop {
            self.line.clear();
            self.number += 1;
            let mut bounded = self.reader.by_ref().take(ROW_BYTES_MAX);
            if bounded.read_until(b'\n', &mut self.line).map_err(temp_file_error)? == 0 {
                return Ok(None);
            }
            // Every line of a `Text` ends with a newline, so this line was cut off at `ROW_BYTES_MAX`.
            if !self.line.ends_with(b"\n") {
                return Err(ReadError::Invalid(format!(
                    "line {} has more than {} MiB",
                    self.number,
                    ROW_BYTES_MAX >> 20
                )));
            }

            let json = self.line.trim_ascii_end();
            if !json.is_empty() {
                let object = serde_json::from_slice(json).map_err(|error| invalid(self.number, &error))?;
                return Ok(Some((self.number, object)));
            }
        }
    }
}

fn invalid(line: u64, error: &serde_json::Error) -> ReadError {
    // Each line is parsed alone, so the line number from serde is always 1.
    let problem = error.to_string().replace(" at line 1 column ", " at column ");
    ReadError::Invalid(format!(
        "line {line} is not one JSON object: {problem}; `jq -c` writes JSON Lines, and `jq -c '.[]'` does so for a list"
    ))
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Object, D::Error> {
        deserializer.deserialize_map(Object(Vec::new()))
    }
}

// An object is its own visitor. It keeps the order of the fields, and the exact JSON of every value that is
// not a string.
impl<'de> Visitor<'de> for Object {
    type Value = Object;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> std::result::Result<Object, A::Error> {
        while let Some((name, json)) = fields.next_entry::<String, Box<RawValue>>()? {
            let cell = match serde_json::from_str::<String>(json.get()) {
                Ok(text) => Cell::Text(text),
                Err(_) => Cell::Json(json),
            };
            self.0.push((name, cell));
        }
        Ok(self)
    }
}

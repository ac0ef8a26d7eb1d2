//! Reads the records of a CSV file, with the row numbers that a spreadsheet shows.

use std::io::{BufReader, Chain, Read, Take};

use csv::StringRecord;

use crate::{
    ROW_BYTES_MAX, ReadError, Result, temp_file_error,
    text::{Reader, Text},
};

/// A sentinel line that is appended to the input. If it ends up inside a cell, a quote was not closed. A
/// `Text` never contains NUL itself.
const END_MARKER: &str = "\0\n";

/// How to split a text into records.
#[derive(Clone, Copy)]
pub struct Dialect {
    pub separator: u8,
    /// The length in bytes of a first line such as `sep=;`, which tells Excel the separator. 0 without such a
    /// line.
    pub sep_line_bytes: usize,
}

pub struct Records<'t> {
    /// Reads the text and then `END_MARKER`. The `Take` bounds the size of a row: `read` resets its limit for
    /// each one.
    reader: csv::Reader<Take<Chain<Reader<'t>, &'static [u8]>>>,
    row_number: u64,
}

impl<'t> Records<'t> {
    /// Starts after any `sep=` line, which spreadsheets do not show.
    pub fn new(text: &'t Text, dialect: Dialect) -> Result<Records<'t>, ReadError> {
        let mut text = text.reader();
        text.read_exact(&mut vec![0; dialect.sep_line_bytes]).map_err(temp_file_error)?;
        let mut builder = csv::ReaderBuilder::new();
        builder
            .delimiter(dialect.separator)
            .has_headers(false)
            .flexible(true)
            .terminator(csv::Terminator::Any(b'\n'));
        Ok(Records { reader: builder.from_reader(text.chain(END_MARKER.as_bytes()).take(0)), row_number: 0 })
    }

    fn read(&mut self) -> Result<Option<(u64, StringRecord)>, ReadError> {
        let mut record = StringRecord::new();
        let first_line = self.reader.position().line();
        self.reader.get_mut().set_limit(ROW_BYTES_MAX);
        let read = self.reader.read_record(&mut record);
        // The reader skips empty lines, which count as rows. The line breaks inside a cell do not count.
        let breaks_in_cells = record.as_slice().bytes().filter(|byte| *byte == b'\n').count() as u64;
        let lines_read = self.reader.position().line() - first_line;
        self.row_number += lines_read.saturating_sub(breaks_in_cells).max(1);

        let number = self.row_number;
        let is_too_long = self.reader.get_ref().limit() == 0;
        if is_too_long {
            return Err(ReadError::Invalid(format!(
                "row {number} has more than {} MiB; a quote may not be closed",
                ROW_BYTES_MAX >> 20
            )));
        }
        let has_record = read.map_err(temp_file_error)?;
        if !has_record {
            return Ok(None);
        }
        match record.iter().next_back() {
            // The end marker is a row of its own, so all quotes were closed.
            Some("\0") => Ok(None),
            Some(last) if last.ends_with(END_MARKER) => {
                Err(ReadError::Invalid(format!("row {number} opens a quote that is never closed")))
            }
            _ => Ok(Some((number, record))),
        }
    }
}

impl Iterator for Records<'_> {
    type Item = Result<(u64, StringRecord), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

/// The number of cells that are not empty.
pub fn count_filled_cells(record: &StringRecord) -> usize {
    record.iter().filter(|cell| !cell.trim().is_empty()).count()
}

/// Refuses text after a closing quote, from row `first_row` on, as in `"Bob" Smith`. The CSV reader would
/// silently drop the quotes, or join the rows between two stray ones.
pub fn check_quotes(text: &Text, dialect: Dialect, first_row: u64) -> Result<(), ReadError> {
    enum InCell {
        Start,
        Plain,
        Quoted,
        /// After a quote in a quoted cell. It has closed the cell, unless another follows: `""` is an escaped
        /// quote.
        Closed,
        /// Spaces after a closing quote.
        Padding,
    }
    let mut state = InCell::Start;
    let mut row = 1;
    for byte in BufReader::new(text.reader()).bytes().skip(dialect.sep_line_bytes) {
        state = match (state, byte.map_err(temp_file_error)?) {
            (InCell::Quoted, b'"') => InCell::Closed,
            (InCell::Quoted, _) | (InCell::Start | InCell::Closed, b'"') => InCell::Quoted,
            (_, b'\n') => {
                row += 1;
                InCell::Start
            }
            (_, byte) if byte == dialect.separator => InCell::Start,
            (InCell::Closed | InCell::Padding, b' ') => InCell::Padding,
            (InCell::Closed | InCell::Padding, _) if row >= first_row => {
                return Err(ReadError::Invalid(format!(
                    "row {row} has text after a closing quote; put the whole cell in quotes, and double those inside it"
                )));
            }
            _ => InCell::Plain,
        };
    }
    Ok(())
}

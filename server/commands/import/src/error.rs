//! The error of reading a file's rows.

use std::fmt;

/// Why the header or a row could not be read.
#[derive(Debug)]
pub enum ReadError {
    /// The temporary copy of the file cannot be used. This says nothing about the file's content.
    TempFile(String),
    /// The file's content is not valid.
    Invalid(String),
}

pub fn temp_file_error(cause: impl fmt::Display) -> ReadError {
    ReadError::TempFile(cause.to_string())
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::TempFile(cause) => write!(f, "cannot use a temporary file (TMPDIR): {cause}"),
            ReadError::Invalid(problem) => f.write_str(problem),
        }
    }
}

impl std::error::Error for ReadError {}

impl From<ReadError> for String {
    fn from(error: ReadError) -> String {
        error.to_string()
    }
}

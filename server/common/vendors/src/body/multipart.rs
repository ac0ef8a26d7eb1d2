//! Batches in `multipart/mixed`, in which each part is an HTTP request or response. Google and OData services
//! use this format.
//!
//! Every line that begins with `--` counts as a boundary, so nested parts, such as OData's change sets, need
//! no special case. A line of a part's body that looks like a boundary cuts that body short, and the lines
//! after it are no HTTP message.

use std::mem;

use crate::preset::BODY_BYTES_MAX;

const HEADERS_MAX: usize = 32;

/// The HTTP request or response in one part.
#[derive(Default)]
pub struct Message {
    /// The part's `Content-ID`, without angle brackets and without the prefix that Google adds in a response.
    pub id: Option<String>,
    /// The request line or the status line.
    pub first_line: String,
    pub headers: Vec<(String, String)>,
    /// At most the first 8 KiB.
    pub body: Vec<u8>,
}

/// The sections of a part, in order: its MIME headers, and then the first line, headers and body of its HTTP
/// message.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Section {
    #[default]
    PartHeaders,
    FirstLine,
    Headers,
    Body,
}

/// An incremental parser, which holds the line and the message that are still incomplete.
#[derive(Default)]
pub struct Multipart {
    line: Vec<u8>,
    section: Section,
    message: Message,
}

impl Multipart {
    /// Reads the next bytes, and returns the messages that they complete.
    pub fn feed(&mut self, data: &[u8]) -> Vec<Message> {
        let mut messages = Vec::new();
        for piece in data.split_inclusive(|byte| *byte == b'\n') {
            append_capped(&mut self.line, piece);
            // End a part without waiting for the end of the line, because the last boundary may have none.
            if self.line.starts_with(b"--") {
                self.section = Section::PartHeaders;
                let message = mem::take(&mut self.message);
                if !message.first_line.is_empty() {
                    messages.push(message);
                }
            }
            if piece.ends_with(b"\n") {
                let line = mem::take(&mut self.line);
                self.parse_line(&line);
            }
        }
        messages
    }

    fn parse_line(&mut self, line: &[u8]) {
        let message = &mut self.message;
        let text = String::from_utf8_lossy(line.trim_ascii());
        let header = text.split_once(':').map(|(name, value)| (name.trim(), value.trim()));
        match (self.section, header) {
            (Section::PartHeaders, _) if text.is_empty() => self.section = Section::FirstLine,
            (Section::PartHeaders, Some((name, id))) if name.eq_ignore_ascii_case("content-id") => {
                let id = id.trim_matches(['<', '>']);
                message.id = Some(id.strip_prefix("response-").unwrap_or(id).to_owned());
            }
            (Section::FirstLine, _) if !text.is_empty() => {
                message.first_line = text.to_string();
                self.section = Section::Headers;
            }
            (Section::Headers, _) if text.is_empty() => self.section = Section::Body,
            (Section::Headers, Some((name, value))) if message.headers.len() < HEADERS_MAX => {
                message.headers.push((name.to_owned(), value.to_owned()));
            }
            (Section::Body, _) => append_capped(&mut message.body, line),
            _ => {}
        }
    }
}

/// Appends as many of the bytes as keep the buffer within `BODY_BYTES_MAX`.
fn append_capped(buffer: &mut Vec<u8>, bytes: &[u8]) {
    let room = BODY_BYTES_MAX - buffer.len();
    buffer.extend_from_slice(&bytes[..bytes.len().min(room)]);
}

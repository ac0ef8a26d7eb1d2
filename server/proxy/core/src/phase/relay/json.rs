//! Rewrites links in streaming JSON: pagination links, and links in the fields that the preset names. All
//! other bytes are unchanged.

use std::io;

use memchr::memchr2;
use tokio::task::yield_now;

use super::links::Links;
use crate::parts::gzip::{Coding, Decoder, Encoder};

/// The names of JSON fields that hold a pagination link, either directly or in a nested field from
/// [`LINK_FIELDS`]. A name is compared in lower case, without `_`, and only after its last dot, so
/// `@odata.nextLink` matches `nextlink`.
const PAGE_FIELDS: &str = "next prev previous first last nextpage previouspage prevpage nextlink deltalink nexturl \
    nextpageurl nextpageuri nextrecordsurl afterurl beforeurl";

const LINK_FIELDS: &str = "link href url uri";

/// A longer JSON string is not buffered, and is treated as neither a field name nor a link.
const WITHHELD_BYTES_MAX: usize = 16 << 10;

/// The search for a link to rewrite in a buffered response gives up after this many decoded bytes.
const SEARCHED_BYTES_MAX: usize = 256 << 20;

/// Decompresses a JSON body chunk by chunk, points its links to the proxy, and compresses it again.
pub struct Rewriter {
    /// How many bytes to pass to `feed` before yielding to other tasks.
    pub step_bytes: usize,
    decoder: Decoder,
    scanner: LinkScanner,
    encoder: Encoder,
}

impl Rewriter {
    pub fn new(links: Links, coding: Coding) -> Rewriter {
        Rewriter {
            step_bytes: coding.step_bytes(),
            decoder: coding.decoder(),
            scanner: LinkScanner::new(links),
            encoder: coding.encoder(),
        }
    }

    /// Rewrites the links in a small, decoded body. Returns `None` if there is no link to rewrite.
    pub fn whole(links: Links, plain: &[u8]) -> Option<Vec<u8>> {
        let mut scanner = LinkScanner::new(links);
        let rewritten = [scanner.feed(plain), scanner.take_withheld_bytes()].concat();
        scanner.has_changed.then_some(rewritten)
    }

    /// Whether a large body has a link to rewrite. The search uses little memory, and yields to other tasks.
    pub async fn finds_link(links: Links, coding: Coding, data: &[u8]) -> bool {
        let mut decoder = coding.decoder();
        let mut scanner = LinkScanner::new(links);
        let mut searched = 0;
        for step in data.chunks(coding.step_bytes()) {
            let decoded = decoder.feed(step, |plain| {
                searched += scanner.feed(plain).len();
                Ok(())
            });
            if decoded.is_err() || scanner.has_changed || searched > SEARCHED_BYTES_MAX {
                break;
            }
            yield_now().await;
        }
        scanner.has_changed
    }

    pub fn feed(&mut self, data: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.decoder.feed(data, |plain| self.encoder.feed(&self.scanner.feed(plain), &mut out))?;
        Ok(out)
    }

    pub fn finish(&mut self) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.decoder.finish()?;
        self.encoder.feed(&self.scanner.take_withheld_bytes(), &mut out)?;
        self.encoder.finish(&mut out)?;
        Ok(out)
    }
}

/// A minimal JSON tokenizer that copies its input to its output, and replaces the strings that are links to
/// the vendor.
struct LinkScanner {
    links: Links,
    position: Position,
    /// The JSON string that is being read or was read last, with its quotes. Empty if it is too long.
    string: Vec<u8>,
    /// The current string may be a link, so it is withheld from the output until it ends.
    is_withheld: bool,
    /// Whether the JSON field whose value comes next is expected to hold a link, and of which kind.
    field: Field,
    /// Records which of the open JSON objects and arrays are the value of a pagination field, such as `next`.
    /// Each nesting level has one bit, and the lowest bit belongs to the innermost level.
    pagination_stack: u128,
    has_changed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    OutsideString,
    InString,
    /// In a string, where the next byte is escaped.
    AfterBackslash,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    /// A pagination field, such as `next`.
    Page,
    /// A generic field, such as `url`. It is rewritten only directly inside a pagination field:
    /// `"next": {"url": …}`.
    Link,
    /// A field that the preset lists as holding a link.
    Named,
    Other,
}

impl LinkScanner {
    fn new(links: Links) -> LinkScanner {
        LinkScanner {
            links,
            position: Position::OutsideString,
            string: Vec::new(),
            is_withheld: false,
            field: Field::Other,
            pagination_stack: 0,
            has_changed: false,
        }
    }

    fn feed(&mut self, mut data: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(data.len());
        while let Some((&byte, rest)) = data.split_first() {
            if self.position != Position::OutsideString {
                data = self.read_in_string(data, &mut out);
                continue;
            }
            data = rest;
            if byte == b'"' {
                self.begin_string(&mut out);
            } else {
                self.track_structure(byte);
                out.push(byte);
            }
        }
        out
    }

    /// Handles an opening quote. Withholds the string from the output if its field may hold a link.
    fn begin_string(&mut self, out: &mut Vec<u8>) {
        let is_inside_pagination_field = self.pagination_stack & 1 == 1;
        self.is_withheld = match self.field {
            Field::Page | Field::Named => true,
            Field::Link => is_inside_pagination_field,
            Field::Other => false,
        };
        self.position = Position::InString;
        self.string.clear();
        self.string.push(b'"');
        if !self.is_withheld {
            out.push(b'"');
        }
    }

    /// Updates the current field and the nesting for a byte outside of strings.
    fn track_structure(&mut self, byte: u8) {
        match byte {
            // The string before a colon is a field's name.
            b':' => self.field = classify_field(&self.links, &self.string),
            // Push a bit for an opening bracket, and pop it for the closing one.
            b'{' | b'[' => {
                self.pagination_stack = self.pagination_stack << 1 | u128::from(self.field == Field::Page)
            }
            b'}' | b']' => self.pagination_stack >>= 1,
            _ => {}
        }
        // After a bracket or a comma, the next string is no longer that field's value.
        if b"{[}],".contains(&byte) {
            self.field = Field::Other;
        }
    }

    /// Consumes `data` inside a JSON string, through the next quote or backslash. Returns the rest of `data`.
    fn read_in_string<'d>(&mut self, data: &'d [u8], out: &mut Vec<u8>) -> &'d [u8] {
        // An escaped byte is consumed alone, and cannot end the string.
        if self.position == Position::AfterBackslash {
            self.position = Position::InString;
            self.append(&data[..1], out);
            return &data[1..];
        }
        let end = memchr2(b'"', b'\\', data).map_or(data.len(), |index| index + 1);
        self.append(&data[..end], out);
        match data[end - 1] {
            b'\\' => self.position = Position::AfterBackslash,
            b'"' => {
                self.position = Position::OutsideString;
                if self.is_withheld {
                    self.is_withheld = false;
                    self.output_withheld_string(out);
                }
            }
            _ => {}
        }
        &data[end..]
    }

    /// Outputs the complete string that was withheld, rewritten if it is a link to the vendor.
    fn output_withheld_string(&mut self, out: &mut Vec<u8>) {
        let link = serde_json::from_slice::<String>(&self.string).ok();
        let link_to_proxy = link.and_then(|link| self.links.absolute(&link));
        let rewritten = link_to_proxy.and_then(|link| serde_json::to_vec(&link).ok());
        self.has_changed |= rewritten.is_some();
        out.extend(rewritten.as_ref().unwrap_or(&self.string));
    }

    /// Adds `part` to the current string. If the string gets too long, stops buffering it and outputs the
    /// withheld bytes.
    fn append(&mut self, part: &[u8], out: &mut Vec<u8>) {
        // A buffered string has at least its opening quote.
        let is_buffering = !self.string.is_empty();
        if is_buffering && self.string.len() + part.len() <= WITHHELD_BYTES_MAX {
            self.string.extend(part);
        } else {
            out.extend(self.take_withheld_bytes());
            self.string.clear();
        }
        if !self.is_withheld {
            out.extend(part);
        }
    }

    /// Returns the bytes that are still withheld from the output.
    fn take_withheld_bytes(&mut self) -> Vec<u8> {
        if !self.is_withheld {
            return Vec::new();
        }
        self.is_withheld = false;
        self.string.clone()
    }
}

/// Classifies a JSON field by its name, which is given as a JSON string.
fn classify_field(links: &Links, quoted: &[u8]) -> Field {
    let unescaped =
        if quoted.contains(&b'\\') { serde_json::from_slice::<String>(quoted).ok() } else { None };
    // A name that was too long is empty, and matches no field.
    let unquoted = quoted.get(1..quoted.len().saturating_sub(1)).unwrap_or_default();
    let name = unescaped.as_ref().map_or(unquoted, String::as_bytes);
    let after_last_dot = name.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    if is_listed(after_last_dot, PAGE_FIELDS) {
        Field::Page
    } else if links.is_named(name) {
        Field::Named
    } else if is_listed(after_last_dot, LINK_FIELDS) {
        Field::Link
    } else {
        Field::Other
    }
}

/// Whether the space-separated `list` has the name, ignoring case and underscores.
fn is_listed(name: &[u8], list: &str) -> bool {
    let letters = name.iter().filter(|byte| **byte != b'_').map(u8::to_ascii_lowercase);
    list.split(' ').any(|listed| listed.bytes().eq(letters.clone()))
}

#[cfg(test)]
mod tests;

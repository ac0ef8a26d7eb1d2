//! Finds the links to other pages in JSON as it streams by. Every other byte stays as it is, also URLs in records.

use std::{io, mem};

use memchr::{memchr2, memmem};

use super::links::Links;
use crate::gzip::{Coding, Decoder, Encoder};

/// Fields that hold the link to another page, or an object with it in one of [`LINK_FIELDS`]. They are compared in lower case,
/// without `_`, and from their last dot on, as in `@odata.nextLink`.
const PAGE_FIELDS: &str = "next prev previous first last nextpage previouspage prevpage nextlink deltalink nexturl \
    nextpageurl nextpageuri nextrecordsurl afterurl beforeurl";

const LINK_FIELDS: &str = "link href url uri";

/// Longer strings are no names and no links.
const HELD_BYTES_MAX: usize = 16 << 10;

/// A complete answer that decodes to more keeps its links.
const WHOLE_BYTES_MAX: usize = 256 << 20;

pub struct Rewriter {
    decoder: Decoder,
    scanner: Scanner,
    encoder: Encoder,
}

impl Rewriter {
    pub fn new(links: Links, coding: Coding) -> Rewriter {
        Rewriter { decoder: coding.decoder(), scanner: Scanner::new(links), encoder: coding.encoder() }
    }

    /// A complete answer with its links changed; `None` if it has none.
    pub fn whole(links: Links, coding: Coding, data: &[u8]) -> Option<Vec<u8>> {
        let plain = coding.decode(data, WHOLE_BYTES_MAX)?;
        memmem::find(&plain, links.host().as_bytes())?;
        let mut scanner = Scanner::new(links);
        let rewritten = [scanner.feed(&plain), scanner.finish()].concat();
        if rewritten == *plain {
            return None;
        }
        let (mut encoder, mut out) = (coding.encoder(), Vec::new());
        encoder.feed(&rewritten, &mut out).and_then(|()| encoder.finish(&mut out)).ok()?;
        Some(out)
    }

    pub fn feed(&mut self, data: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.decoder.feed(data, |plain| self.encoder.feed(&self.scanner.feed(plain), &mut out))?;
        Ok(out)
    }

    pub fn finish(&mut self) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.decoder.finish()?;
        self.encoder.feed(&self.scanner.finish(), &mut out)?;
        self.encoder.finish(&mut out)?;
        Ok(out)
    }
}

struct Scanner {
    links: Links,
    is_in_string: bool,
    is_escaped: bool,
    /// The current or last string, with its quotes, as far as it fits.
    string: Vec<u8>,
    /// That string may be a link, so it was not passed on yet.
    is_held: bool,
    /// What the field whose value comes next is called.
    field: Field,
    /// One bit for each enclosing object or array, the innermost lowest: whether it is the value of a page field.
    in_page: u128,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Page,
    Link,
    Other,
}

impl Scanner {
    fn new(links: Links) -> Scanner {
        let (string, field) = (Vec::new(), Field::Other);
        Scanner { links, is_in_string: false, is_escaped: false, string, is_held: false, field, in_page: 0 }
    }

    fn feed(&mut self, mut data: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(data.len());
        while let Some((&byte, rest)) = data.split_first() {
            if self.is_in_string {
                data = self.in_string(data, &mut out);
                continue;
            }
            data = rest;
            match byte {
                b'"' => {
                    self.is_held =
                        self.field == Field::Page || (self.field == Field::Link && self.in_page & 1 == 1);
                    self.is_in_string = true;
                    self.string.clear();
                    self.append(b"\"", &mut out);
                    continue;
                }
                b':' => self.field = field(&self.string),
                b'{' | b'[' => self.in_page = self.in_page << 1 | u128::from(self.field == Field::Page),
                b'}' | b']' => self.in_page >>= 1,
                _ => {}
            }
            if b"{[}],".contains(&byte) {
                self.field = Field::Other;
            }
            out.push(byte);
        }
        out
    }

    /// Reads up to the next quote or backslash, and returns what follows.
    fn in_string<'d>(&mut self, data: &'d [u8], out: &mut Vec<u8>) -> &'d [u8] {
        let was_escaped = mem::take(&mut self.is_escaped);
        let end = if was_escaped { 1 } else { memchr2(b'"', b'\\', data).map_or(data.len(), |at| at + 1) };
        self.append(&data[..end], out);
        match data[end - 1] {
            _ if was_escaped => {}
            b'\\' => self.is_escaped = true,
            b'"' => {
                self.is_in_string = false;
                if mem::take(&mut self.is_held) {
                    let link = serde_json::from_slice::<String>(&self.string).ok();
                    let link = link.and_then(|link| serde_json::to_vec(&self.links.absolute(&link)?).ok());
                    out.extend(link.as_ref().unwrap_or(&self.string));
                }
            }
            _ => {}
        }
        &data[end..]
    }

    fn append(&mut self, part: &[u8], out: &mut Vec<u8>) {
        if self.string.len() + part.len() <= HELD_BYTES_MAX {
            self.string.extend(part);
        } else {
            out.extend(self.finish());
        }
        if !self.is_held {
            out.extend(part);
        }
    }

    /// What is still held back.
    fn finish(&mut self) -> Vec<u8> {
        if mem::take(&mut self.is_held) { self.string.clone() } else { Vec::new() }
    }
}

fn field(name: &[u8]) -> Field {
    let last = name.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
    let letters = || last.iter().filter(|byte| !b"\"_".contains(byte)).map(u8::to_ascii_lowercase);
    let is_in = |names: &str| names.split(' ').any(|known| known.bytes().eq(letters()));
    match () {
        () if is_in(PAGE_FIELDS) => Field::Page,
        () if is_in(LINK_FIELDS) => Field::Link,
        () => Field::Other,
    }
}

#[cfg(test)]
mod tests;

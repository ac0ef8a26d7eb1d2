//! Finds the bytes of request targets that need escaping, in a stream of HTTP/1 requests.
//!
//! The parser reads a request line and its headers, skips the body, and starts again. After anything
//! unexpected it stops, and all further bytes pass unchanged.

/// Number of bytes kept from the start of each line. It is enough to parse the headers that frame a body, and
/// chunk sizes.
const LINE_BYTES_MAX: usize = 64;

const CONTENT_LENGTH: &str = "content-length:";
const TRANSFER_ENCODING: &str = "transfer-encoding:";

/// A minimal HTTP/1 parser that tracks where each request starts, so that headers and bodies are never
/// changed.
pub(super) struct Framing {
    state: ParserState,
    line: LineStart,
    /// The state that the parser enters after the request's headers. Headers such as `Content-Length` and
    /// `Transfer-Encoding` change it, because they say where the body ends.
    after_head: ParserState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ParserState {
    RequestLine {
        is_in_query: bool,
    },
    Header,
    Body {
        left: u64,
    },
    ChunkSize,
    /// The parser is in a chunk of a chunked request body: its data, or the line break after it.
    Chunk {
        left: u64,
    },
    Trailer,
    /// Parsing has stopped, and all bytes pass unchanged: escaping is disabled, or the input is HTTP/2 or
    /// malformed.
    Stopped,
}

const REQUEST_START: ParserState = ParserState::RequestLine { is_in_query: false };

impl Framing {
    pub(super) fn new() -> Framing {
        Framing { state: REQUEST_START, line: LineStart::new(), after_head: REQUEST_START }
    }

    /// Stops parsing, so that no further byte is escaped.
    pub(super) fn stop(&mut self) {
        self.state = ParserState::Stopped;
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state == ParserState::Stopped
    }

    /// Advances the HTTP/1 parser over these bytes. Returns the positions of the bytes to escape, in order.
    pub(super) fn scan(&mut self, bytes: &[u8]) -> Vec<usize> {
        let mut positions = Vec::new();
        let mut offset = 0;
        while offset < bytes.len() {
            match &mut self.state {
                ParserState::Stopped => break,
                ParserState::Body { left } | ParserState::Chunk { left } => {
                    let skipped = (*left).min((bytes.len() - offset) as u64);
                    *left -= skipped;
                    offset += skipped as usize;
                    self.state = match self.state {
                        ParserState::Body { left: 0 } => REQUEST_START,
                        ParserState::Chunk { left: 0 } => ParserState::ChunkSize,
                        unfinished => unfinished,
                    };
                }
                _ => offset = self.scan_line(bytes, offset, &mut positions),
            }
        }
        positions
    }

    /// Scans from `start` to the end of the line or of `bytes`. Returns the offset at which to continue.
    fn scan_line(&mut self, bytes: &[u8], start: usize, positions: &mut Vec<usize>) -> usize {
        let end = memchr::memchr(b'\n', &bytes[start..]).map(|length| start + length);
        let text = &bytes[start..end.unwrap_or(bytes.len())];
        if let ParserState::RequestLine { is_in_query } = &mut self.state {
            for (position, byte) in (start..).zip(text) {
                *is_in_query |= *byte == b'?';
                if needs_escape(*byte, *is_in_query) {
                    positions.push(position);
                }
            }
        }

        self.line.append(text);

        let Some(end) = end else { return bytes.len() };
        self.state = self.finish_line();
        self.line.clear();
        end + 1
    }

    /// Interprets the line that has just ended, and returns the next state.
    fn finish_line(&mut self) -> ParserState {
        let line = self.line.trimmed();
        match self.state {
            ParserState::RequestLine { .. } if line.starts_with(b"PRI * HTTP/2") => ParserState::Stopped,
            ParserState::RequestLine { .. } | ParserState::Trailer if line.is_empty() => REQUEST_START,
            ParserState::RequestLine { .. } => ParserState::Header,
            ParserState::Header if line.is_empty() => std::mem::replace(&mut self.after_head, REQUEST_START),
            ParserState::Header => self.finish_header(),
            ParserState::ChunkSize => self.line.parse_chunk_size().unwrap_or(ParserState::Stopped),
            unchanged => unchanged,
        }
    }

    /// Records where the body ends, if the current header says so. Returns the next state.
    fn finish_header(&mut self) -> ParserState {
        // `Transfer-Encoding` takes precedence over `Content-Length`.
        let is_chunked = self.after_head == ParserState::ChunkSize;
        if self.line.is_header(TRANSFER_ENCODING) {
            self.after_head = ParserState::ChunkSize;
        } else if self.line.is_header(CONTENT_LENGTH) && !is_chunked {
            let Some(length) = self.line.parse_content_length() else { return ParserState::Stopped };
            self.after_head = ParserState::Body { left: length };
        }
        ParserState::Header
    }
}

/// The first `LINE_BYTES_MAX` bytes of the current line, which may arrive in several reads.
struct LineStart {
    bytes: [u8; LINE_BYTES_MAX],
    length: usize,
}

impl LineStart {
    fn new() -> LineStart {
        LineStart { bytes: [0; LINE_BYTES_MAX], length: 0 }
    }

    /// Appends as much of `text` as fits.
    fn append(&mut self, text: &[u8]) {
        let kept = text.len().min(LINE_BYTES_MAX - self.length);
        self.bytes[self.length..][..kept].copy_from_slice(&text[..kept]);
        self.length += kept;
    }

    fn clear(&mut self) {
        self.length = 0;
    }

    fn parse_content_length(&self) -> Option<u64> {
        let value = &self.whole_line()?[CONTENT_LENGTH.len()..];
        str::from_utf8(value).ok()?.trim().parse().ok()
    }

    /// The state that follows a chunk size, such as `1A;name=value`. `None` if the size cannot be parsed.
    fn parse_chunk_size(&self) -> Option<ParserState> {
        let digits = str::from_utf8(self.whole_line()?).ok()?.split(';').next()?;
        match u64::from_str_radix(digits.trim(), 16).ok()? {
            0 => Some(ParserState::Trailer),
            // Add 2 for the CRLF after the chunk's data.
            size => Some(ParserState::Chunk { left: size.checked_add(2)? }),
        }
    }

    fn is_header(&self, name: &str) -> bool {
        self.trimmed().get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// The current line, or `None` if its end may have been cut off.
    fn whole_line(&self) -> Option<&[u8]> {
        if self.length < LINE_BYTES_MAX { Some(self.trimmed()) } else { None }
    }

    fn trimmed(&self) -> &[u8] {
        self.bytes[..self.length].trim_ascii()
    }
}

/// Whether hyper refuses this byte in a request target.
fn needs_escape(byte: u8, is_in_query: bool) -> bool {
    match byte {
        b'<' | b'>' => true,
        b'"' => is_in_query,
        b'`' => !is_in_query,
        _ => false,
    }
}

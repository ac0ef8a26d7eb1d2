//! Builds raw HTTP/2 frames (RFC 9113), including invalid frames that no library would send.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// The client's connection preface.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Kinds of frames.
pub mod kind {
    /// A part of a body.
    pub const DATA: u8 = 0;
    /// The headers of a request.
    pub const HEADERS: u8 = 1;
    /// Aborts a stream.
    pub const RST_STREAM: u8 = 3;
    /// A peer's connection settings.
    pub const SETTINGS: u8 = 4;
    /// Shuts the connection down.
    pub const GOAWAY: u8 = 7;
    /// Widens a flow-control window.
    pub const WINDOW_UPDATE: u8 = 8;
    /// Continues a header block.
    pub const CONTINUATION: u8 = 9;
}

/// Flags of frames.
pub mod flag {
    /// Nothing more comes on this stream.
    pub const END_STREAM: u8 = 1;
    /// The header block is complete.
    pub const END_HEADERS: u8 = 4;
}

/// The setting for a stream's initial flow-control window.
pub const INITIAL_WINDOW_SIZE: u16 = 4;

/// Encodes a frame with the correct length.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("frames are small");
    [&frame_header(length, kind, flags, stream), payload].concat()
}

/// Encodes a frame header that declares any length. It has 3 bytes of length, the kind, the flags, and 4
/// bytes of stream id.
pub fn frame_header(length: u32, kind: u8, flags: u8, stream: u32) -> [u8; 9] {
    let [_, a, b, c] = length.to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    [a, b, c, kind, flags, d, e, f, g]
}

/// A SETTINGS frame.
pub fn settings(settings: &[(u16, u32)]) -> Vec<u8> {
    let bytes = |(setting, value): &(u16, u32)| [&setting.to_be_bytes()[..], &value.to_be_bytes()].concat();
    let no_flags = 0;
    let connection_stream = 0;
    frame(kind::SETTINGS, no_flags, connection_stream, &settings.iter().flat_map(bytes).collect::<Vec<_>>())
}

/// Encodes the headers of a gRPC request. `path` is `/package.Service/Method`.
pub fn grpc_request_headers(path: &str) -> Vec<u8> {
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    headers.iter().flat_map(|(name, value)| header(name, value)).collect()
}

/// A header as a literal that is not indexed, without Huffman coding (RFC 7541, 6.2.2).
pub fn header(name: &str, value: &str) -> Vec<u8> {
    let literal_not_indexed = 0;
    [&[literal_not_indexed][..], &hpack_string(name), &hpack_string(value)].concat()
}

/// Encodes a string: its length with a 7-bit prefix (RFC 7541, 5.1), then its bytes.
fn hpack_string(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    match u8::try_from(text.len()) {
        Ok(length @ 0..127) => bytes.push(length),
        _ => {
            // 127 means that the rest of the length follows, 7 bits in each byte. The top bit announces
            // another byte.
            bytes.push(127);
            let mut rest = text.len() - 127;
            while rest >= 128 {
                bytes.push((rest % 128) as u8 | 128);
                rest /= 128;
            }
            bytes.push(rest as u8);
        }
    }
    bytes.extend_from_slice(text.as_bytes());
    bytes
}

/// Encodes a gRPC message that declares `length`, whatever the size of `body`.
pub fn grpc_message(length: u32, body: &[u8]) -> Vec<u8> {
    let uncompressed = 0;
    [&[uncompressed][..], &length.to_be_bytes(), body].concat()
}

/// Connects, and sends the preface and the given settings.
pub async fn connect_with_preface(address: &str, initial_settings: &[(u16, u32)]) -> io::Result<TcpStream> {
    let mut connection = TcpStream::connect(address).await?;
    connection.write_all(&[PREFACE, &settings(initial_settings)].concat()).await?;
    Ok(connection)
}

/// Reads a frame, and returns its kind.
pub async fn read_frame(connection: &mut TcpStream) -> io::Result<u8> {
    let mut frame_header = [0; 9];
    connection.read_exact(&mut frame_header).await?;
    let length = u32::from_be_bytes([0, frame_header[0], frame_header[1], frame_header[2]]);
    let mut payload = vec![0; length as usize];
    connection.read_exact(&mut payload).await?;
    let kind = frame_header[3];
    Ok(kind)
}

/// Returns whether the peer closes the connection within the given time.
pub async fn closes_within(connection: &mut TcpStream, within: Duration) -> bool {
    let ended = async {
        let mut buffer = vec![0; 64 << 10];
        // A reset also counts as closing the connection.
        while let Ok(1..) = connection.read(&mut buffer).await {}
    };
    timeout(within, ended).await.is_ok()
}

//! A minimal protobuf writer. A node creates tens of thousands of spans a second, and building generated
//! message structs would cost a dozen extra allocations for each.

/// Appends protobuf fields to a buffer.
#[derive(Debug, Default)]
pub struct Writer(Vec<u8>);

/// A protobuf wire type.
#[derive(Clone, Copy)]
enum WireType {
    Varint = 0,
    Fixed64 = 1,
    Bytes = 2,
}

impl Writer {
    /// Creates a writer with a preallocated buffer.
    pub fn with_capacity(bytes: usize) -> Writer {
        Writer(Vec::with_capacity(bytes))
    }

    /// Returns the encoded bytes.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Writes a varint field.
    pub fn number(&mut self, field: u32, value: u64) {
        self.key(field, WireType::Varint);
        self.varint(value);
    }

    /// Writes a `fixed64` field.
    pub fn fixed(&mut self, field: u32, value: u64) {
        self.key(field, WireType::Fixed64);
        self.0.extend(value.to_le_bytes());
    }

    /// Writes a bytes or string field.
    pub fn bytes(&mut self, field: u32, value: impl AsRef<[u8]>) {
        self.key(field, WireType::Bytes);
        self.varint(value.as_ref().len() as u64);
        self.0.extend(value.as_ref());
    }

    /// Writes a nested message, whose fields `write` produces.
    pub fn message(&mut self, field: u32, write: impl FnOnce(&mut Writer)) {
        self.key(field, WireType::Bytes);
        // Reserve one byte for the length prefix, which is nearly always enough.
        let prefix_at = self.0.len();
        self.0.push(0);
        write(self);
        let length = self.0.len() - prefix_at - 1;
        let fits_one_byte = length < 0x80;
        if fits_one_byte {
            self.0[prefix_at] = length as u8;
        } else {
            let mut long_prefix = Writer::default();
            long_prefix.varint(length as u64);
            self.0.splice(prefix_at..=prefix_at, long_prefix.0);
        }
    }

    /// Starts a field with its number, and with its wire type in the lowest 3 bits.
    fn key(&mut self, field: u32, wire_type: WireType) {
        self.varint(u64::from(field) << 3 | wire_type as u64);
    }

    /// Writes 7 bits per byte, lowest bits first. A byte's top bit (0x80) means that more bytes follow.
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }
}

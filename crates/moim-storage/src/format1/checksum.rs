//! The checksum of RocksDB's logs: CRC-32C. It is stored masked, so that checksums remain reliable over data that
//! itself contains checksums.

/// Castagnoli's polynomial, reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const MASK_DELTA: u32 = 0xa282_ead8;

/// `TABLES[zeros][byte]` is the checksum of a byte followed by `zeros` zero bytes. Processing eight bytes at once is
/// four times faster, which matters because a log is read several times.
static TABLES: [[u32; 256]; 8] = tables();

#[expect(clippy::cast_possible_truncation, reason = "the index of a table of 256")]
const fn tables() -> [[u32; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut index = 0;
    while index < 256 {
        let (mut crc, mut bit) = (index as u32, 0);
        while bit < 8 {
            crc = (crc >> 1) ^ ((crc & 1) * POLYNOMIAL);
            bit += 1;
        }
        tables[0][index] = crc;
        index += 1;
    }
    let mut at = 256;
    while at < 8 * 256 {
        let before = tables[at / 256 - 1][at % 256];
        tables[at / 256][at % 256] = (before >> 8) ^ tables[0][(before & 0xff) as usize];
        at += 1;
    }
    tables
}

/// A running checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Crc(u32);

impl Crc {
    pub(super) const fn new() -> Self {
        Self(u32::MAX)
    }

    pub(super) fn add(&mut self, bytes: &[u8]) {
        let (eights, rest) = bytes.as_chunks::<8>();
        for eight in eights {
            let mut mixed = *eight;
            mixed.iter_mut().zip(self.0.to_le_bytes()).for_each(|(byte, crc)| *byte ^= crc);
            let parts = mixed.iter().zip(TABLES.iter().rev());
            self.0 = parts.fold(0, |crc, (byte, table)| crc ^ table[usize::from(*byte)]);
        }
        for byte in rest {
            let [low, ..] = self.0.to_le_bytes();
            self.0 = (self.0 >> 8) ^ TABLES[0][usize::from(low ^ byte)];
        }
    }

    /// Returns the checksum in its stored form.
    pub(super) fn masked(self) -> u32 {
        (!self.0).rotate_right(15).wrapping_add(MASK_DELTA)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_the_standard() {
        let mut crc = Crc::new();
        crc.add(b"123456789");
        assert_eq!(!crc.0, 0xe306_9283);
        let text = [7; 100];
        for cut in 0..text.len() {
            let (mut whole, mut parts) = (Crc::new(), Crc::new());
            whole.add(&text);
            parts.add(&text[..cut]);
            parts.add(&text[cut..]);
            assert_eq!(whole.0, parts.0);
        }
    }
}

//! A start counter in flash that never repeats a number, even across power cuts.

/// Size of a cell: a number and its checksum.
pub const CELL_BYTES: usize = 12;

/// Two independently writable flash locations, such as two pages or sectors, of [`CELL_BYTES`] bytes each.
pub trait Cells {
    /// Reads cell 0 or 1.
    fn read(&mut self, at: usize) -> [u8; CELL_BYTES];
    /// Writes a cell durably. A power cut during the write may leave any content in the cell.
    fn write(&mut self, at: usize, cell: &[u8; CELL_BYTES]);
}

/// The flash did not retain a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct LeaseError;

impl core::fmt::Display for LeaseError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("the flash did not retain the session number")
    }
}

impl core::error::Error for LeaseError {}

/// Durably increments the start counter and returns the new session number. Only the older cell is overwritten, so a
/// power cut cannot lose the previous number.
///
/// # Errors
/// The flash did not retain the number. The device must not seal messages then.
pub fn next_session(flash: &mut impl Cells) -> Result<u64, LeaseError> {
    let first = decode_cell(&flash.read(0)).unwrap_or(0);
    let second = decode_cell(&flash.read(1)).unwrap_or(0);
    let older = usize::from(second < first);
    let next = first.max(second) + 1;

    let cell = encode_cell(next);
    flash.write(older, &cell);
    if flash.read(older) == cell { Ok(next) } else { Err(LeaseError) }
}

fn encode_cell(number: u64) -> [u8; CELL_BYTES] {
    let mut cell = [0; CELL_BYTES];
    let (number_part, checksum_part) = cell.split_at_mut(8);
    number_part.copy_from_slice(&number.to_le_bytes());
    checksum_part.copy_from_slice(&checksum(number).to_le_bytes());
    cell
}

/// Returns `None` if the cell is blank or torn, or if its number has no successor.
fn decode_cell(cell: &[u8; CELL_BYTES]) -> Option<u64> {
    let number = u64::from_le_bytes(*cell.first_chunk()?);
    (encode_cell(number) == *cell && number < u64::MAX).then_some(number)
}

/// 32 bits of the SplitMix64 finalizer. Erased flash, all ones or all zeros, fails this check.
const fn checksum(number: u64) -> u32 {
    let mut bits = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    (bits >> 32) as u32
}

//! Derives the cluster's key, and encrypts single messages with AES-SIV. Knows nothing of peers or replays.

use aes::Aes128Enc;
use aes_siv::KeyInit as _;
use aes_siv::siv::CmacSiv;
use cmac::{Cmac, Mac as _};

use crate::{Address, Dropped, SealError};

/// The length of the synthetic IV, which also authenticates the datagram.
pub(crate) const TAG_BYTES: usize = 16;
const BLOCK_BYTES: usize = 16;
/// AES-SIV takes one key for the tag, and one for encryption.
const KEY_BYTES: usize = 2 * BLOCK_BYTES;
const LABEL: &[u8] = b"rumormill datagram 2";

type Block = [u8; BLOCK_BYTES];

/// What identifies a datagram of a sender. A short header omits most of it, so it is authenticated separately.
#[derive(Clone, Copy)]
pub(crate) struct Nonce {
    pub(crate) to: Address,
    pub(crate) session: u64,
    pub(crate) number: u64,
}

impl Nonce {
    fn bytes(self) -> [u8; 18] {
        let mut bytes = [0; 18];
        bytes[..2].copy_from_slice(&self.to.to_be_bytes());
        bytes[2..10].copy_from_slice(&self.session.to_be_bytes());
        bytes[10..].copy_from_slice(&self.number.to_be_bytes());
        bytes
    }
}

/// The key of a cluster.
#[derive(Clone, Copy)]
pub(crate) struct Key([u8; KEY_BYTES]);

impl Key {
    pub(crate) fn derive(secret: &[u8]) -> Self {
        // As in RFC 4615, a secret that has the length of an AES key is used as it is.
        let root = Block::try_from(secret).unwrap_or_else(|_| mac(&[0; BLOCK_BYTES], &[secret]));

        let mut key = [0; KEY_BYTES];
        let key_bits = (8 * KEY_BYTES as u16).to_be_bytes();
        for (block, counter) in key.as_chunks_mut().0.iter_mut().zip([1, 2]) {
            *block = mac(&root, &[&[counter], LABEL, &[0], &key_bits]);
        }
        Self(key)
    }

    /// Encrypts `message` in place, and returns its tag.
    pub(crate) fn encrypt(
        &self,
        header: &[u8],
        nonce: Nonce,
        message: &mut [u8],
    ) -> Result<[u8; TAG_BYTES], SealError> {
        // AES-SIV fails only with more than 126 parts of associated data.
        let tag = self.siv().encrypt_inout_detached([header, &nonce.bytes()], message.into());
        tag.map(Into::into).map_err(|_| SealError::NoRoom)
    }

    /// Authenticates and decrypts a datagram in place, and returns the message.
    pub(crate) fn decrypt<'d>(
        &self,
        header_len: usize,
        nonce: Nonce,
        datagram: &'d mut [u8],
    ) -> Result<&'d [u8], Dropped> {
        let (header, rest) = datagram.split_at_mut_checked(header_len).ok_or(Dropped::Malformed)?;
        let (tag, message) = rest.split_first_chunk_mut::<TAG_BYTES>().ok_or(Dropped::Malformed)?;

        self.siv()
            .decrypt_inout_detached([&*header, &nonce.bytes()], (&mut *message).into(), &(*tag).into())
            .map_err(|_| Dropped::Forged)?;
        Ok(message)
    }

    /// The expanded key is not stored, because it would take several hundred bytes of a device's RAM permanently.
    fn siv(&self) -> CmacSiv<Aes128Enc> {
        CmacSiv::new(&self.0.into())
    }
}

/// AES-CMAC (RFC 4493) of the concatenated parts.
fn mac(key: &Block, parts: &[&[u8]]) -> Block {
    let mut mac = Cmac::<Aes128Enc>::new(&(*key).into());
    for part in parts {
        mac.update(part);
    }
    mac.finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::vec::Vec;

    use super::*;

    fn hex(digits: &str) -> Vec<u8> {
        (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
    }

    /// `output` is the synthetic IV, followed by the ciphertext.
    fn assert_vector(key: &str, associated: &[&str], plaintext: &str, output: &str) {
        let key = Key(hex(key).try_into().unwrap());
        let associated: Vec<_> = associated.iter().map(|part| hex(part)).collect();
        let mut message = hex(plaintext);

        let tag = key.siv().encrypt_inout_detached(&associated, message.as_mut_slice().into()).unwrap();
        assert_eq!([&tag[..], &message].concat(), hex(output));

        key.siv().decrypt_inout_detached(&associated, message.as_mut_slice().into(), &tag).unwrap();
        assert_eq!(message, hex(plaintext));
    }

    #[test]
    fn the_cipher_matches_appendix_a1_of_rfc_5297() {
        assert_vector(
            "fffefdfcfbfaf9f8f7f6f5f4f3f2f1f0f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff",
            &["101112131415161718191a1b1c1d1e1f2021222324252627"],
            "112233445566778899aabbccddee",
            "85632d07c6e8f37f950acd320a2ecc9340c02b9690c4dc04daef7f6afe5c",
        );
    }

    #[test]
    fn the_cipher_matches_appendix_a2_of_rfc_5297() {
        assert_vector(
            "7f7e7d7c7b7a79787776757473727170404142434445464748494a4b4c4d4e4f",
            &[
                "00112233445566778899aabbccddeeffdeaddadadeaddadaffeeddccbbaa99887766554433221100",
                "102030405060708090a0",
                "09f911029d74e35bd84156c5635688c0",
            ],
            "7468697320697320736f6d6520706c61696e7465787420746f20656e6372797074207573696e67205349562d414553",
            "7bdb6e3b432667eb06f4d14bff2fbd0fcb900f2fddbe404326601965c889bf17\
             dba77ceb094fa663b7a3f748ba8af829ea64ad544a272e9c485b62a3fd5c0d",
        );
    }
}

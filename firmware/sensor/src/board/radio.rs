//! The radio, emulated by a UART with SLIP framing (RFC 1055). An outgoing frame starts with the receiver's address.

use super::chip;

const END: u8 = 0xc0;
const ESCAPE: u8 = 0xdb;
const ESCAPED_END: u8 = 0xdc;
const ESCAPED_ESCAPE: u8 = 0xdd;
/// The maximum size of a received frame.
const FRAME: usize = 222;

pub(crate) struct Radio {
    frame: [u8; FRAME],
    /// The length of the frame so far. An oversized frame keeps counting and is dropped.
    len: usize,
    escaped: bool,
}

impl Radio {
    pub(crate) fn start() -> Self {
        chip::start();
        Self { frame: [0; FRAME], len: 0, escaped: false }
    }

    /// Returns the length of the next complete datagram, after copying it to `datagram`.
    pub(crate) fn receive(&mut self, datagram: &mut [u8; FRAME]) -> Option<usize> {
        while let Some(byte) = chip::receive() {
            let is_escaped = core::mem::take(&mut self.escaped);
            let byte = match byte {
                END => {
                    let len = core::mem::take(&mut self.len);
                    if len > 0 && len <= FRAME {
                        *datagram = self.frame;
                        return Some(len);
                    }
                    continue;
                }
                ESCAPE => {
                    self.escaped = true;
                    continue;
                }
                ESCAPED_END if is_escaped => END,
                ESCAPED_ESCAPE if is_escaped => ESCAPE,
                byte => byte,
            };

            if let Some(place) = self.frame.get_mut(self.len) {
                *place = byte;
            }
            self.len = self.len.saturating_add(1);
        }
        None
    }

    /// Sends a datagram to a node.
    pub(crate) fn send(&mut self, to: u8, datagram: &[u8]) {
        for byte in core::iter::once(to).chain(datagram.iter().copied()) {
            match byte {
                END => {
                    chip::send(ESCAPE);
                    chip::send(ESCAPED_END);
                }
                ESCAPE => {
                    chip::send(ESCAPE);
                    chip::send(ESCAPED_ESCAPE);
                }
                byte => chip::send(byte),
            }
        }
        chip::send(END);
    }
}

//! Semihosting services, and the fault handlers that report to the emulator.

use cortex_m_rt::{ExceptionFrame, exception};

pub(crate) use rumormill_semihosting::{command_line, fail, log, refuse, succeed};
#[cfg(feature = "footprint")]
pub(crate) use rumormill_semihosting::{log_number, stack_used};

#[exception]
unsafe fn HardFault(frame: &ExceptionFrame) -> ! {
    rumormill_semihosting::fail_at("hard fault at address ", frame.pc())
}

/// Causes a failure on purpose.
#[cfg(feature = "sabotage")]
pub(crate) fn sabotage(what: &str) -> ! {
    match what {
        "panic" => panic!("requested panic"),
        "fault" => cortex_m::asm::udf(),
        "overflow" => {
            #[expect(unconditional_recursion)]
            fn deeper(at: &[u32; 64]) -> u32 {
                let further = core::hint::black_box([at[0] + 1; 64]);
                deeper(&further) + further[1]
            }
            rumormill_semihosting::fail_at("the stack did not overflow: ", deeper(&[0; 64]))
        }
        _ => refuse("--sabotage must be panic, fault or overflow"),
    }
}

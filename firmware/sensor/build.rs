//! Selects the board by target, and passes its memory map to the linker.

/// The region aliases that riscv-rt requires.
const ALIASES: &str = r#"
REGION_ALIAS("REGION_TEXT", FLASH);
REGION_ALIAS("REGION_RODATA", FLASH);
REGION_ALIAS("REGION_DATA", RAM);
REGION_ALIAS("REGION_BSS", RAM);
REGION_ALIAS("REGION_HEAP", RAM);
REGION_ALIAS("REGION_STACK", RAM);
"#;

fn main() {
    let target = std::env::var("TARGET").unwrap_or_default();
    // The board, its flash and RAM origins, the RAM size in KiB, and extra linker script.
    let (board, flash, memory, size, more) = match target.as_str() {
        "thumbv6m-none-eabi" => ("microbit", 0, 0x2000_0000_u32, 16, ""),
        "riscv32imac-unknown-none-elf" => ("hifive1", 0x2040_0000, 0x8000_0000, 16, ALIASES),
        _ => ("lm3s6965", 0, 0x2000_0000, 64, ""),
    };
    let map = format!(
        "MEMORY\n{{\n  FLASH : ORIGIN = {flash:#x}, LENGTH = 256K\n  RAM : ORIGIN = {memory:#x}, LENGTH = {size}K\n}}\n{more}"
    );
    let out = std::env::var("OUT_DIR").unwrap_or_default();
    std::fs::write(format!("{out}/memory.x"), map).expect("the memory map can be written");
    println!("cargo:rustc-link-search={out}");
    if board == "hifive1" {
        println!("cargo:rustc-link-arg-bins=-Tmemory.x");
    }
    println!("cargo:rustc-link-arg-bins=-Tlink.x");
    println!("cargo:rustc-link-arg-bins=--nmagic");
    // Merges identical functions.
    println!("cargo:rustc-link-arg-bins=--icf=all");
    println!("cargo:rustc-check-cfg=cfg(board, values(\"lm3s6965\", \"microbit\", \"hifive1\"))");
    println!("cargo:rustc-cfg=board=\"{board}\"");
    println!("cargo:rerun-if-changed=build.rs");
}

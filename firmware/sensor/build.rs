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

struct Board {
    name: &'static str,
    flash_origin: u32,
    ram_origin: u32,
    ram_kib: u32,
    aliases: &'static str,
}

const LM3S6965: Board = Board { name: "lm3s6965", flash_origin: 0, ram_origin: 0x2000_0000, ram_kib: 64, aliases: "" };
const MICROBIT: Board = Board { name: "microbit", ram_kib: 16, ..LM3S6965 };
const HIFIVE1: Board =
    Board { name: "hifive1", flash_origin: 0x2040_0000, ram_origin: 0x8000_0000, ram_kib: 16, aliases: ALIASES };

fn main() {
    let target = std::env::var("TARGET").unwrap_or_default();
    let Board { name: board, flash_origin, ram_origin, ram_kib, aliases } = match target.as_str() {
        "thumbv6m-none-eabi" => MICROBIT,
        "riscv32imac-unknown-none-elf" => HIFIVE1,
        _ => LM3S6965,
    };

    let flash = format!("FLASH : ORIGIN = {flash_origin:#x}, LENGTH = 256K");
    let ram = format!("RAM : ORIGIN = {ram_origin:#x}, LENGTH = {ram_kib}K");
    let map = format!("MEMORY\n{{\n  {flash}\n  {ram}\n}}\n{aliases}");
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

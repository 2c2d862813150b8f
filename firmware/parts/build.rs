//! Passes a memory map to the linker.

fn main() {
    let out = std::env::var("OUT_DIR").unwrap_or_default();
    let memory = "MEMORY { FLASH : ORIGIN = 0, LENGTH = 256K\n RAM : ORIGIN = 0x20000000, LENGTH = 64K }";
    std::fs::write(format!("{out}/memory.x"), memory).expect("OUT_DIR is writable");
    println!("cargo:rustc-link-search={out}");
    println!("cargo:rustc-link-arg-bins=-Tlink.x");
    println!("cargo:rustc-link-arg-bins=--nmagic");
    println!("cargo:rustc-link-arg-bins=--icf=all");
    if env!("CARGO_PKG_NAME") == "rumormill-embassy" {
        println!("cargo:rustc-link-arg-bins=-Tdefmt.x");
    }
    println!("cargo:rerun-if-env-changed=PARTS");
}

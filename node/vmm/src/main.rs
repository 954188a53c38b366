//! The program `basalt-vmm`, the monitor of one microVM. All its code is in the library crate `basalt_vmm`.

fn main() -> std::process::ExitCode {
    basalt_vmm::main()
}

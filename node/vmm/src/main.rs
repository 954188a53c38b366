//! The program `basalt-vmm`: see its library.

fn main() -> std::process::ExitCode {
    basalt_vmm::main()
}

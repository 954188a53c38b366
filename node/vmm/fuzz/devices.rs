//! Any guest against each virtio device.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| basalt_vmm::fuzz(input));

//! The boot protocol of Linux on x86-64 (`Documentation/arch/x86/boot.rst`), for a bzImage and for an ELF file.

use std::io::{self, Read, Seek, SeekFrom};

use anyhow::{Context, Result, anyhow, ensure};
use linux_loader::bootparam::{boot_e820_entry, boot_params, setup_header};
use linux_loader::loader::{BzImage, Elf, KernelLoader};
use vm_memory::bitmap::BitmapSlice;
use vm_memory::{Bytes, GuestAddress, ReadVolatile, VolatileMemoryError, VolatileSlice};

use super::ReadSeek;
use crate::layout::{
    ACPI_TABLES, BOOT_PARAMETERS, COMMAND_LINE, HIGH_MEMORY, KERNEL_START, MMIO_START, PAGE_BYTES, RESERVED_START,
};
use crate::memory::{self, Memory};
use crate::protocol::MAX_COMMAND_LINE;

const SETUP_MAGIC: u32 = u32::from_le_bytes(*b"HdrS");
/// Offset in a bzImage at which `SETUP_MAGIC` ends.
const SETUP_MAGIC_END: usize = 0x206;
/// The required value of the header's `boot_flag`.
const BOOT_SECTOR_SIGNATURE: u16 = 0xaa55;
/// The flag `XLF_KERNEL_64` in the header's `xloadflags`.
const HAS_64_BIT_ENTRY: u16 = 1;
/// Offset of the 64-bit entry point in a loaded bzImage.
const ENTRY_OFFSET: u64 = 0x200;
const UNKNOWN_LOADER: u8 = 0xff;
const E820_RAM: u32 = 1;
const E820_RESERVED: u32 = 2;
const COPY_BUFFER_BYTES: usize = 256 << 10;

/// A kernel, and what it is started with.
pub(super) struct LinuxBoot<'a> {
    pub(super) kernel: Box<dyn ReadSeek + 'a>,
    /// The RAM disks, which the kernel unpacks in this order.
    pub(super) initrds: Vec<Box<dyn ReadSeek + 'a>>,
    pub(super) arguments: String,
}

/// A file that can be read into the guest's memory.
struct GuestMemorySource<'a>(Box<dyn ReadSeek + 'a>);

impl Read for GuestMemorySource<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Seek for GuestMemorySource<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.seek(position)
    }
}

impl ReadVolatile for GuestMemorySource<'_> {
    /// Fills the whole slice if the file is long enough, because the callers do not handle short reads.
    fn read_volatile<B: BitmapSlice>(
        &mut self,
        target: &mut VolatileSlice<'_, B>,
    ) -> Result<usize, VolatileMemoryError> {
        let mut buffer = vec![0; target.len().min(COPY_BUFFER_BYTES)];
        let mut read_bytes = 0;
        loop {
            let chunk_length = buffer.len().min(target.len() - read_bytes);
            match self.0.read(&mut buffer[..chunk_length]).map_err(VolatileMemoryError::IOError)? {
                0 => return Ok(read_bytes),
                count => {
                    target.offset(read_bytes)?.copy_from(&buffer[..count]);
                    read_bytes += count;
                }
            }
        }
    }
}

/// A kernel in memory.
struct LoadedKernel {
    header: setup_header,
    entry_address: u64,
    /// The end of the memory that the kernel needs to unpack itself.
    end_address: u64,
}

fn load_kernel(memory: &Memory, mut file: GuestMemorySource<'_>) -> Result<LoadedKernel> {
    let not_a_kernel_message = "the kernel is neither a bzImage nor an ELF file for x86-64";
    let mut file_start = [0; SETUP_MAGIC_END];
    file.rewind().and_then(|()| file.read_exact(&mut file_start)).map_err(|_| anyhow!(not_a_kernel_message))?;
    let load_error = |error| anyhow!("the kernel is damaged, or limits.memory is too small for it ({error})");
    // A 64-bit ELF file for x86-64: bytes 18 and 19 are `e_machine`, and `EM_X86_64` is 62.
    if file_start.starts_with(b"\x7fELF\x02") && file_start[18..20] == [62, 0] {
        let load_info = Elf::load(memory, None, &mut file, Some(GuestAddress(KERNEL_START))).map_err(load_error)?;
        // An ELF file has no setup header, so build a minimal one.
        let header = setup_header {
            boot_flag: BOOT_SECTOR_SIGNATURE,
            header: SETUP_MAGIC,
            initrd_addr_max: i32::MAX as u32,
            ..Default::default()
        };
        return Ok(LoadedKernel { header, entry_address: load_info.kernel_load.0, end_address: load_info.kernel_end });
    }
    ensure!(file_start.ends_with(&SETUP_MAGIC.to_le_bytes()), not_a_kernel_message);
    let load_info = BzImage::load(memory, Some(GuestAddress(KERNEL_START)), &mut file, None).map_err(load_error)?;
    let header = load_info
        .setup_header
        .filter(|header| header.xloadflags & HAS_64_BIT_ENTRY != 0)
        .context(not_a_kernel_message)?;
    let end = load_info.kernel_end.max(header.pref_address.max(KERNEL_START).saturating_add(header.init_size.into()));
    Ok(LoadedKernel { header, entry_address: KERNEL_START + ENTRY_OFFSET, end_address: end })
}

impl LinuxBoot<'_> {
    /// Writes the kernel, the RAM disks, the command line and the boot parameters into the guest's memory. Returns the
    /// kernel's entry point.
    pub(super) fn load(mut self, memory: &Memory) -> Result<u64> {
        ensure!(
            self.arguments.len() <= MAX_COMMAND_LINE,
            "the kernel's command line has more than {MAX_COMMAND_LINE} bytes"
        );
        let LoadedKernel { mut header, entry_address: entry, end_address: kernel_end } =
            load_kernel(memory, GuestMemorySource(self.kernel))?;
        let initrd_sizes =
            self.initrds.iter_mut().map(|file| file.seek(SeekFrom::End(0))).collect::<io::Result<Vec<_>>>()?;
        // The RAM disks are concatenated, and each is padded to a multiple of 4 bytes.
        let initrd_bytes = initrd_sizes
            .iter()
            .fold(0u64, |initrd_bytes, size| initrd_bytes.saturating_add(size.saturating_add(3) & !3));
        let memory_bytes = memory::size(memory);
        let initrd_limit = memory_bytes.min(MMIO_START).min(u64::from(header.initrd_addr_max) + 1);
        // Two spare pages leave room to align the RAM disks to a page boundary.
        let needed_bytes = kernel_end.saturating_add(initrd_bytes).saturating_add(2 * PAGE_BYTES);
        ensure!(
            needed_bytes <= initrd_limit,
            "the kernel and its RAM disk alone take {} MiB: raise limits.memory",
            needed_bytes.div_ceil(1 << 20)
        );
        let mut initrd_address = (initrd_limit - initrd_bytes) / PAGE_BYTES * PAGE_BYTES;
        if initrd_bytes > 0 {
            header.ramdisk_image = initrd_address as u32;
            header.ramdisk_size = initrd_bytes as u32;
        }
        for (mut file, size) in self.initrds.into_iter().zip(initrd_sizes) {
            file.rewind()?;
            memory
                .read_exact_volatile_from(GuestAddress(initrd_address), &mut GuestMemorySource(file), size as usize)
                .context("read the RAM disk")?;
            let padding = size.next_multiple_of(4) - size;
            memory.write_slice(&[0; 3][..padding as usize], GuestAddress(initrd_address + size))?;
            initrd_address += size + padding;
        }
        memory.write_slice(&[self.arguments.as_bytes(), &[0]].concat(), GuestAddress(COMMAND_LINE))?;
        header.type_of_loader = UNKNOWN_LOADER;
        header.cmd_line_ptr = COMMAND_LINE as u32;
        memory.write_obj(boot_parameters(header, memory_bytes), GuestAddress(BOOT_PARAMETERS))?;
        Ok(entry)
    }
}

fn boot_parameters(hdr: setup_header, memory_bytes: u64) -> boot_params {
    let mut parameters = boot_params { hdr, acpi_rsdp_addr: ACPI_TABLES, ..boot_params::default() };
    // The start, size and type of each range in the memory map. The addresses from `MMIO_START` to `HIGH_MEMORY`
    // (4 GiB) belong to devices, so the RAM that does not fit below them continues at `HIGH_MEMORY`.
    let ranges = [
        (0, RESERVED_START, E820_RAM),
        (RESERVED_START, KERNEL_START - RESERVED_START, E820_RESERVED),
        (KERNEL_START, memory_bytes.min(MMIO_START) - KERNEL_START, E820_RAM),
        (HIGH_MEMORY, memory_bytes.saturating_sub(MMIO_START), E820_RAM),
    ];
    for (addr, size, kind) in ranges.into_iter().filter(|(_, size, _)| *size > 0) {
        parameters.e820_table[usize::from(parameters.e820_entries)] = boot_e820_entry { addr, size, r#type: kind };
        parameters.e820_entries += 1;
    }
    parameters
}

//! The boot protocol of Linux on x86-64 (`Documentation/arch/x86/boot.rst`), for a bzImage and for an ELF file.

use std::io::{self, Read, Seek, SeekFrom};

use anyhow::{Context, Result, anyhow, ensure};
use linux_loader::bootparam::{boot_e820_entry, boot_params, setup_header};
use linux_loader::loader::{BzImage, Elf, KernelLoader};
use vm_memory::bitmap::BitmapSlice;
use vm_memory::{Bytes, GuestAddress, ReadVolatile, VolatileMemoryError, VolatileSlice};

use super::Content;
use crate::layout::{ACPI_TABLES, BOOT_PARAMETERS, COMMAND_LINE, DEVICES, HIGH_MEMORY, KERNEL, PAGE, RESERVED};
use crate::memory::{self, Memory};
use crate::protocol::MAX_COMMAND_LINE;

const SETUP_MAGIC: u32 = u32::from_le_bytes(*b"HdrS");
const HAS_64_BIT_ENTRY: u16 = 1;
const ENTRY_OFFSET: u64 = 0x200;
const UNKNOWN_LOADER: u8 = 0xff;
const E820_RAM: u32 = 1;
const E820_RESERVED: u32 = 2;

/// A kernel, and what it is started with.
pub(super) struct Linux<'a> {
    pub(super) kernel: Box<dyn Content + 'a>,
    /// The kernel unpacks one after the other.
    pub(super) initrds: Vec<Box<dyn Content + 'a>>,
    pub(super) arguments: String,
}

/// A file that can be read into the guest's memory.
struct Source<'a>(Box<dyn Content + 'a>);

impl Read for Source<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Seek for Source<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

impl ReadVolatile for Source<'_> {
    /// Fills the whole slice if the file is long enough: its callers do not ask again.
    fn read_volatile<B: BitmapSlice>(
        &mut self,
        target: &mut VolatileSlice<'_, B>,
    ) -> Result<usize, VolatileMemoryError> {
        let mut buffer = vec![0; target.len().min(256 << 10)];
        let mut done = 0;
        loop {
            let wanted = buffer.len().min(target.len() - done);
            match self.0.read(&mut buffer[..wanted]).map_err(VolatileMemoryError::IOError)? {
                0 => return Ok(done),
                count => {
                    target.offset(done)?.copy_from(&buffer[..count]);
                    done += count;
                }
            }
        }
    }
}

/// A kernel in memory.
struct Loaded {
    header: setup_header,
    entry: u64,
    /// The end of the memory that the kernel needs to unpack itself.
    end: u64,
}

fn load_kernel(memory: &Memory, mut file: Source<'_>) -> Result<Loaded> {
    let no_kernel = "the kernel is neither a bzImage nor an ELF file for x86-64";
    let mut start = [0; 0x206];
    file.rewind().and_then(|()| file.read_exact(&mut start)).map_err(|_| anyhow!(no_kernel))?;
    let unfit = |error| anyhow!("the kernel is damaged, or limits.memory is too small for it ({error})");
    // A 64-bit ELF file for x86-64 (`EM_X86_64` is 62).
    if start.starts_with(b"\x7fELF\x02") && start[18..20] == [62, 0] {
        let loaded = Elf::load(memory, None, &mut file, Some(GuestAddress(KERNEL))).map_err(unfit)?;
        let header = setup_header {
            boot_flag: 0xaa55,
            header: SETUP_MAGIC,
            initrd_addr_max: i32::MAX as u32,
            ..Default::default()
        };
        return Ok(Loaded { header, entry: loaded.kernel_load.0, end: loaded.kernel_end });
    }
    ensure!(start.ends_with(&SETUP_MAGIC.to_le_bytes()), no_kernel);
    let loaded = BzImage::load(memory, Some(GuestAddress(KERNEL)), &mut file, None).map_err(unfit)?;
    let header = loaded.setup_header.filter(|header| header.xloadflags & HAS_64_BIT_ENTRY != 0).context(no_kernel)?;
    let end = loaded.kernel_end.max(header.pref_address.max(KERNEL).saturating_add(header.init_size.into()));
    Ok(Loaded { header, entry: KERNEL + ENTRY_OFFSET, end })
}

impl Linux<'_> {
    /// Returns the address at which the kernel begins.
    pub(super) fn load(mut self, memory: &Memory) -> Result<u64> {
        ensure!(
            self.arguments.len() <= MAX_COMMAND_LINE,
            "the kernel's command line has more than {MAX_COMMAND_LINE} bytes"
        );
        let Loaded { mut header, entry, end } = load_kernel(memory, Source(self.kernel))?;
        let sizes = self.initrds.iter_mut().map(|file| file.seek(SeekFrom::End(0))).collect::<io::Result<Vec<_>>>()?;
        let total = sizes.iter().fold(0u64, |total, size| total.saturating_add(size.saturating_add(3) & !3));
        let size = memory::size(memory);
        let top = size.min(DEVICES).min(u64::from(header.initrd_addr_max) + 1);
        let needed = end.saturating_add(total).saturating_add(2 * PAGE);
        ensure!(
            needed <= top,
            "the kernel and its RAM disk alone take {} MiB: raise limits.memory",
            needed.div_ceil(1 << 20)
        );
        let mut at = (top - total) / PAGE * PAGE;
        if total > 0 {
            header.ramdisk_image = at as u32;
            header.ramdisk_size = total as u32;
        }
        for (mut file, size) in self.initrds.into_iter().zip(sizes) {
            file.rewind()?;
            memory
                .read_exact_volatile_from(GuestAddress(at), &mut Source(file), size as usize)
                .context("read the RAM disk")?;
            let padding = size.next_multiple_of(4) - size;
            memory.write_slice(&[0; 3][..padding as usize], GuestAddress(at + size))?;
            at += size + padding;
        }
        memory.write_slice(&[self.arguments.as_bytes(), &[0]].concat(), GuestAddress(COMMAND_LINE))?;
        header.type_of_loader = UNKNOWN_LOADER;
        header.cmd_line_ptr = COMMAND_LINE as u32;
        memory.write_obj(parameters(header, size), GuestAddress(BOOT_PARAMETERS))?;
        Ok(entry)
    }
}

fn parameters(hdr: setup_header, memory: u64) -> boot_params {
    let mut parameters = boot_params { hdr, acpi_rsdp_addr: ACPI_TABLES, ..boot_params::default() };
    let ranges = [
        (0, RESERVED, E820_RAM),
        (RESERVED, KERNEL - RESERVED, E820_RESERVED),
        (KERNEL, memory.min(DEVICES) - KERNEL, E820_RAM),
        (HIGH_MEMORY, memory.saturating_sub(DEVICES), E820_RAM),
    ];
    for (addr, size, kind) in ranges.into_iter().filter(|(_, size, _)| *size > 0) {
        parameters.e820_table[usize::from(parameters.e820_entries)] = boot_e820_entry { addr, size, r#type: kind };
        parameters.e820_entries += 1;
    }
    parameters
}

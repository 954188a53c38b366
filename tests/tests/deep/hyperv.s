# Exits with 0 if CPUID reports the interface of Hyper-V. Linux does not show that, as it prefers the interface of KVM.
    .globl _start
_start:
    mov $0x40000001, %eax
    cpuid
    xor %edi, %edi
    cmp $0x31237648, %eax  # "Hv#1"
    setne %dil
    mov $60, %eax
    syscall

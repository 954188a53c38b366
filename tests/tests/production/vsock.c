// Prints the errors of creating a vsock socket with a 64-bit and with a 32-bit system call.
#include <errno.h>
#include <stdio.h>
#include <sys/socket.h>

int main(void) {
    int native = socket(AF_VSOCK, SOCK_STREAM, 0) < 0 ? errno : 0, compat;
    __asm__ volatile("int $0x80" : "=a"(compat) : "a"(359), "b"(AF_VSOCK), "c"(SOCK_STREAM), "d"(0) : "memory");
    printf("%d %d\n", native, compat < 0 ? -compat : 0);
}

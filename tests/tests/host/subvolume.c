/* Creates a Btrfs subvolume in the working directory with each call that can, and prints the error numbers. */
#include <errno.h>
#include <fcntl.h>
#include <linux/btrfs.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static void attempt(unsigned long request, void *arguments) {
    /* The kernel ignores the upper half of the request. */
    printf("%d ", syscall(SYS_ioctl, open(".", O_RDONLY), request | ~0xffffffffUL, arguments) ? errno : 0);
}

int main(void) {
    attempt(BTRFS_IOC_SUBVOL_CREATE, &(struct btrfs_ioctl_vol_args){.name = "a"});
    attempt(BTRFS_IOC_SUBVOL_CREATE_V2, &(struct btrfs_ioctl_vol_args_v2){.name = "b"});
    attempt(BTRFS_IOC_SNAP_CREATE, &(struct btrfs_ioctl_vol_args){.fd = open("a", O_RDONLY), .name = "c"});
    attempt(BTRFS_IOC_SNAP_CREATE_V2, &(struct btrfs_ioctl_vol_args_v2){.fd = open("a", O_RDONLY), .name = "d"});
    return 0;
}

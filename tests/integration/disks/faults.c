/* Gives a daemon a disk with the fault that a test sets. The daemon loads this before the C library. A fault lasts while a
   file of its name is in the directory DISK_FAULTS, and concerns all paths with "/data-". */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(function) ((__typeof__(&function))dlsym(RTLD_NEXT, #function))

static int has(const char *fault) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%s", getenv("DISK_FAULTS"), fault);
    return access(path, F_OK) == 0;
}

static int is_on_disk(int file) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/data-");
}

/* Waits while the disk hangs. Then sets errno and returns 1 if the call must fail. */
static int fails(const char *path, int is_change) {
    if (!path || !strstr(path, "/data-")) return 0;
    while (has("hanging")) usleep(10000);
    int error = has("gone") ? EIO : is_change && has("read-only") ? EROFS : 0;
    errno = error;
    return error != 0;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return fails(path, flags & O_ACCMODE) ? -1 : REAL(open64)(path, flags, mode);
}

int statx(int directory, const char *path, int flags, unsigned mask, struct statx *found) {
    return fails(path, 0) ? -1 : REAL(statx)(directory, path, flags, mask, found);
}

void *opendir(const char *path) { return fails(path, 0) ? NULL : REAL(opendir)(path); }
int mkdir(const char *path, mode_t mode) { return fails(path, 1) ? -1 : REAL(mkdir)(path, mode); }
int rename(const char *from, const char *to) { return fails(from, 1) ? -1 : REAL(rename)(from, to); }
int unlink(const char *path) { return fails(path, 1) ? -1 : REAL(unlink)(path); }

/* A full disk takes a part of the bytes. */
ssize_t write(int file, const void *bytes, size_t length) {
    if (!has("full") || !is_on_disk(file)) return REAL(write)(file, bytes, length);
    if (REAL(write)(file, bytes, length / 2) >= 0) errno = ENOSPC;
    return -1;
}

int fsync(int file) {
    while (has("hanging") || has("hanging-sync")) usleep(10000);
    return REAL(fsync)(file);
}

int fdatasync(int file) { return fsync(file); }

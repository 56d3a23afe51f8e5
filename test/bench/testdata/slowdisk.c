// A library for LD_PRELOAD that delays a PostgreSQL server's reads of large files, as if each page came from a disk
// that serves any number of reads at once. It does nothing until the data directory has a file named slow_disk, which
// all processes of the server then share as the kernel's cache. posix_fadvise begins a read, as it does in Linux.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

// The compiler's command line defines READ_NS, and CACHE_BYTES as the size of that file.
#define PAGE_BYTES 8192
#define LARGE_BYTES (4 << 20)
#define WAL_SEGMENT_BYTES (16 << 20)

struct cached {
	uint64_t page;
	int64_t arrives_ns;
};

static struct cached *shared_cache(void) {
	static struct cached *cache;
	int fd;
	if (!cache && (fd = open("slow_disk", O_RDWR)) >= 0) {
		void *mapped = mmap(NULL, CACHE_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
		cache = mapped == MAP_FAILED ? NULL : mapped;
		close(fd);
	}
	return cache;
}

// begin_read returns when the page at an offset arrives, on the monotonic clock; 0 if its file is not slow.
static int64_t begin_read(int fd, off_t offset) {
	struct stat file;
	if (fstat(fd, &file) || file.st_size < LARGE_BYTES || file.st_size == WAL_SEGMENT_BYTES || !shared_cache())
		return 0;
	uint64_t page = file.st_ino * 1000003 + offset / PAGE_BYTES;
	struct cached *place = shared_cache() + page % (CACHE_BYTES / sizeof *place);
	if (place->page != page) {
		struct timespec now;
		clock_gettime(CLOCK_MONOTONIC, &now);
		place->arrives_ns = now.tv_sec * INT64_C(1000000000) + now.tv_nsec + READ_NS;
		place->page = page;
	}
	return place->arrives_ns;
}

static void await_page(int fd, off_t offset) {
	int64_t arrives_ns = begin_read(fd, offset);
	struct timespec until = {arrives_ns / 1000000000, arrives_ns % 1000000000};
	while (arrives_ns && clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL))
		continue;
}

ssize_t pread(int fd, void *into, size_t bytes, off_t offset) {
	await_page(fd, offset);
	return syscall(SYS_pread64, fd, into, bytes, offset);
}

ssize_t preadv(int fd, const struct iovec *into, int count, off_t offset) {
	await_page(fd, offset);
	return syscall(SYS_preadv, fd, into, count, offset, 0);
}

int posix_fadvise(int fd, off_t offset, off_t bytes, int advice) {
	for (off_t done = 0; advice == POSIX_FADV_WILLNEED && done < bytes; done += PAGE_BYTES)
		begin_read(fd, offset + done);
	return 0;
}

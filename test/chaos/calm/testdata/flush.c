// Slow flushes for PostgreSQL, by LD_PRELOAD. While the file "flush_delay" exists beside the data directory, which is
// the server's working directory, each flush takes as many further milliseconds as that file has bytes.

#define _GNU_SOURCE
#include <errno.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int flush(long call, int fd) {
	int before = errno;
	struct stat file;
	if (stat("../flush_delay", &file) == 0) {
		struct timespec left = {file.st_size / 1000, file.st_size % 1000 * 1000000};
		while (nanosleep(&left, &left) != 0 && errno == EINTR)
			;
	}
	errno = before;
	return syscall(call, fd);
}

int fsync(int fd) { return flush(SYS_fsync, fd); }
int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }

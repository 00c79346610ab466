/* System calls that safe Rust cannot make, or that need a process of their own.
 * Usage: calls SCENARIO PATH [PATH]. Exits with 0 if all checks hold. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <unistd.h>

#define CHECK(x) do { if (!(x)) { fprintf(stderr, "line %d: %s (errno %d)\n", __LINE__, #x, errno); exit(1); } } while (0)

static const char *first, *second;
static _Atomic int signals;

static int open_file(const char *path) {
    int fd = open(path, O_RDWR | O_CREAT, 0644);
    CHECK(fd >= 0);
    return fd;
}

static int lock_byte(int fd, int command, int byte) {
    return fcntl(fd, command, &(struct flock){.l_type = F_WRLCK, .l_start = byte, .l_len = 1});
}

static int is_locked(int fd, int byte) {
    struct flock lock = {.l_type = F_WRLCK, .l_start = byte, .l_len = 1};
    CHECK(!fcntl(fd, F_OFD_GETLK, &lock));
    return lock.l_type != F_UNLCK;
}

static void lock_lifetimes(void) {
    int probe = open_file(first), old = open_file(first);
    /* The mapping delays the release of the old open file; the end of its flock shows when that has happened. */
    void *map = mmap(NULL, 1, PROT_READ, MAP_SHARED, old, 0);
    CHECK(map != MAP_FAILED && !lock_byte(old, F_SETLK, 0) && !flock(old, LOCK_EX) && !close(old));
    int fd = open_file(first);
    CHECK(!lock_byte(fd, F_SETLK, 0) && !munmap(map, 1) && !flock(fd, LOCK_EX));
    CHECK(is_locked(probe, 0));
    /* The kernel gives the flock and the OFD locks of one open file the same owner. */
    CHECK(!fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_UNLCK}));
    CHECK(flock(probe, LOCK_SH | LOCK_NB) && errno == EAGAIN);
    close(fd);
    for (int i = 0; i < 1000; i++) {
        fd = open_file(first);
        CHECK(!lock_byte(fd, i % 3 ? F_OFD_SETLK : F_SETLK, i % 2) && !flock(fd, LOCK_EX | LOCK_NB));
        CHECK(is_locked(probe, i % 2) && !is_locked(probe, 1 - i % 2));
        close(fd);
    }
}

static void count_signal(int number) { signals += number == SIGALRM; }

static void start_signals(int flags) {
    CHECK(!sigaction(SIGALRM, &(struct sigaction){.sa_handler = count_signal, .sa_flags = flags}, NULL));
    CHECK(!setitimer(ITIMER_REAL, &(struct itimerval){{0, 10000}, {0, 10000}}, NULL));
}

static void *take_flock(void *fd) {
    CHECK(!flock(*(int *)fd, LOCK_EX) && !close(*(int *)fd));
    return NULL;
}

static void lock_waits(void) {
    int held = open_file(first), fds[3];
    pthread_t threads[3];
    sigset_t all;
    for (int i = 0; i < 3; i++) fds[i] = open_file(second);
    CHECK(!flock(held, LOCK_EX) && !lock_byte(held, F_OFD_SETLK, 0));
    start_signals(0);
    CHECK(flock(fds[0], LOCK_EX) && errno == EINTR);
    CHECK(lock_byte(fds[0], F_SETLKW, 0) && errno == EINTR);
    start_signals(SA_RESTART);
    for (int i = 0; i < 3; i++) CHECK(!pthread_create(threads + i, NULL, take_flock, fds + i));
    CHECK(!sigfillset(&all) && !pthread_sigmask(SIG_BLOCK, &all, NULL));
    while (signals < 20) usleep(1000);
    close(held);
    for (int i = 0; i < 3; i++) CHECK(!pthread_join(threads[i], NULL));
    /* Concurrent upgrades do not deadlock. */
    for (int i = 0; i < 2; i++) CHECK(!flock(fds[i] = open_file(i ? first : second), LOCK_SH));
    for (int i = 0; i < 2; i++) CHECK(!pthread_create(threads + i, NULL, take_flock, fds + i));
    for (int i = 0; i < 2; i++) CHECK(!pthread_join(threads[i], NULL));
}

/* Opens a file, waits for SIGUSR1, and makes the call named by `second` while handled signals arrive. */
static void blocked_call(void) {
    static _Alignas(4096) char page[4096];
    int fd = open_file(first), number;
    sigset_t go;
    if (!strcmp(second, "fsync")) CHECK(write(fd, "written", 7) == 7);
    CHECK(!sigemptyset(&go) && !sigaddset(&go, SIGUSR1) && !sigprocmask(SIG_BLOCK, &go, NULL));
    CHECK(puts("ready") >= 0 && !fflush(stdout) && !sigwait(&go, &number));
    start_signals(0);
    if (!strcmp(second, "fsync")) CHECK(!fsync(fd));
    if (!strcmp(second, "truncate")) CHECK(!ftruncate(fd, 0));
    if (!strcmp(second, "flock")) CHECK(!flock(fd, LOCK_EX));
    if (!strcmp(second, "open")) open_file(first);
    if (!strcmp(second, "direct")) CHECK(!fcntl(fd, F_SETFL, O_DIRECT) && read(fd, page, sizeof page) > 0);
}

static void map_after_close(void) {
    for (char round = 1; round <= 20; round++) {
        int fd = open_file(first);
        CHECK(!ftruncate(fd, 8192));
        char *map = mmap(NULL, 8192, PROT_WRITE, MAP_SHARED, fd, 0), byte;
        /* A second mapping delays the release, which would flush too. */
        void *keep = mmap(NULL, 1, PROT_READ, MAP_PRIVATE, fd, 0);
        CHECK(map != MAP_FAILED && keep != MAP_FAILED && !close(fd));
        CHECK(!munmap(memset(map, round, 8192), 8192));
        fd = open_file(second);
        CHECK(pread(fd, &byte, 1, 8191) == 1 && byte == round && !close(fd) && !munmap(keep, 1));
    }
}

static void hold_written(void) {
    CHECK(!chdir(first));
    for (int i = 0; i < 300; i++) {
        char name[16];
        int length = sprintf(name, "%d", i);
        CHECK(write(open_file(name), name, length) == length);
    }
    CHECK(puts("ready") >= 0 && !fflush(stdout) && pause());
}

static void create_file(void) { CHECK(!close(open_file(first))); }
static void chmod_file(void) { CHECK(!chmod(first, 0600)); }
static void rename_file(void) { CHECK(!rename(first, second)); }
static void unlink_file(void) { CHECK(!unlink(first)); }

static void write_file(void) {
    char data[4096];
    int fd = open_file(first);
    CHECK(write(fd, memset(data, 1, sizeof data), sizeof data) == sizeof data && !close(fd));
}

static union { struct file_handle header; char bytes[sizeof(struct file_handle) + MAX_HANDLE_SZ]; } handle;

static void save_handle(void) {
    int mount;
    handle.header.handle_bytes = MAX_HANDLE_SZ;
    CHECK(!name_to_handle_at(AT_FDCWD, first, &handle.header, &mount, 0));
    CHECK(write(1, &handle, sizeof handle) == sizeof handle);
}

/* Opens the handle on standard input in the mount `first`. Prints a file's contents, a directory's path, or "stale". */
static void open_handle(void) {
    char text[4096] = "";
    CHECK(read(0, &handle, sizeof handle) == sizeof handle);
    int fd = open_by_handle_at(open(first, O_RDONLY), &handle.header, O_RDONLY);
    if (fd < 0) CHECK(errno == ESTALE);
    else if (!fchdir(fd)) CHECK(getcwd(text, sizeof text));
    else CHECK(read(fd, text, sizeof text - 1) >= 0);
    puts(fd < 0 ? "stale" : text);
}

int main(int count, char **words) {
    CHECK(count >= 3);
    first = words[2], second = words[3];
#define SCENARIO(name) if (!strcmp(words[1], #name)) return name(), 0
    SCENARIO(lock_lifetimes);
    SCENARIO(lock_waits);
    SCENARIO(blocked_call);
    SCENARIO(map_after_close);
    SCENARIO(hold_written);
    SCENARIO(create_file);
    SCENARIO(chmod_file);
    SCENARIO(rename_file);
    SCENARIO(unlink_file);
    SCENARIO(write_file);
    SCENARIO(save_handle);
    SCENARIO(open_handle);
    return 2;
}

/* Calls that meet outdated state in the kernel. Usage: stale_state CASE THERE HERE
 * THERE and HERE are one directory on two mounts; HERE caches for longer than the run takes. Exits with 0 if all checks
 * hold. */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <linux/openat2.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/xattr.h>
#include <sched.h>
#include <unistd.h>

#define CHECK(x) do { if (!(x)) { fprintf(stderr, "%s, line %d: %s (errno %d)\n", name, __LINE__, #x, errno); exit(1); } } while (0)
#define FAILS(x, number) CHECK((x) < 0 && errno == (number))

static const char *roots[2];
/* Every case has its own files, whose names start with this. */
static char name[64];

/* Each mount has one buffer, so that different calls have equal arguments. */
static const char *path(int root, const char *suffix) {
    static char paths[2][4096];
    snprintf(paths[root], sizeof *paths, "%s/%s%s", roots[root], name, suffix);
    return paths[root];
}
#define THERE(suffix) path(0, suffix)
#define HERE(suffix) path(1, suffix)

static void put(const char *path, off_t offset, const char *text) {
    int fd = open(path, O_WRONLY | O_CREAT, 0666);
    CHECK(fd >= 0 && pwrite(fd, text, strlen(text), offset) == (ssize_t)strlen(text) && !fsync(fd) && !close(fd));
}

static void rename_there(const char *from, const char *to) {
    char *source = strdup(THERE(from));
    CHECK(!rename(source, THERE(to)));
    free(source);
}

/* The mount does not recognize this call. */
static int open2(const char *path, int flags) {
    static struct open_how how;
    how = (struct open_how){.flags = flags, .mode = flags & O_CREAT ? 0644 : 0};
    int fd = syscall(SYS_openat2, AT_FDCWD, path, &how, sizeof how, 0, 0);
    return fd < 0 ? -1 : close(fd);
}

static void unknown_call(int call, int is_cached) {
    const int exclusive = O_WRONLY | O_CREAT | O_EXCL;
    snprintf(name, sizeof name, "unknown-%d-%d", call, is_cached);
    CHECK(!mkdir(THERE(""), 0755) && !mkdir(THERE("/d"), 0755) && !mkdir(THERE(".bound"), 0755));
    put(THERE("/d/old"), 0, "x"), put(THERE("/d/both"), 0, "x");
    CHECK(!access(HERE(is_cached ? "/d/old" : "/d"), F_OK));
    if (call == 5) CHECK(!chdir(HERE("")));
    if (call == 6) CHECK(!chdir(HERE("/d")));
    if (call == 7) {
        char *source = strdup(HERE("/d"));
        CHECK(!unshare(CLONE_NEWNS) && !mount(0, "/", 0, MS_REC | MS_PRIVATE, 0));
        CHECK(!mount(source, HERE(".bound"), 0, MS_BIND, 0));
    }
    rename_there("", ".moved");
    CHECK(!mkdir(THERE(""), 0755) && !mkdir(THERE("/d"), 0755));
    put(THERE("/d/new"), 0, "x"), put(THERE("/d/both"), 0, "x");
    switch (call) {
    case 0: CHECK(!open2(HERE("/d/old"), exclusive) && !access(THERE("/d/old"), F_OK)); break;
    case 1: FAILS(open2(HERE("/d/new"), exclusive), EEXIST); break;
    case 2: FAILS(open2(HERE("/d/both"), exclusive), EEXIST); break;
    case 3: CHECK(!open2(HERE("/d/new"), O_RDONLY)); break;
    case 4:
        FAILS(open2(HERE("/d/old"), O_RDONLY), ENOENT);
        /* The next call is not the retry of that one. */
        CHECK(!mkdir(THERE("/e"), 0755) && !access(HERE("/e"), F_OK));
        rename_there("/e", "/e.moved");
        CHECK(!mkdir(THERE("/e"), 0755) && !open2(HERE("/e/f"), exclusive) && !access(THERE("/e/f"), F_OK));
        break;
    /* These paths stay in the renamed directory. */
    case 5: FAILS(open2("d/old", exclusive), EEXIST); CHECK(!open2("d/old", O_RDONLY)); break;
    case 6: FAILS(open2("old", exclusive), EEXIST); CHECK(!open2("old", O_RDONLY)); break;
    default:
        FAILS(open2(HERE(".bound/old"), exclusive), EEXIST);
        CHECK(!open2(HERE(".bound/old"), O_RDONLY) && !umount(HERE(".bound")));
    }
    CHECK(!chdir("/"));
}

int main(int count, char **words) {
    CHECK(count == 4);
    roots[0] = words[2], roots[1] = words[3];
    umask(0);
    if (!strcmp(words[1], "unknown"))
        for (int at = 0; at < 16; at++) unknown_call(at / 2, at % 2);
    return 0;
}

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

enum { USER = 4001, GROUP = 4002 };

static int open_as_user(const char *path, int flags) {
    gid_t groups[] = {GROUP};
    CHECK(!setgroups(1, groups) && !setegid(USER) && !seteuid(USER));
    int fd = open(path, flags), error = errno;
    if (fd >= 0 && flags & O_DIRECTORY) CHECK(syscall(SYS_getdents64, fd, (char[4096]){0}, 4096) > 0);
    CHECK(!seteuid(0) && !setegid(0));
    errno = error;
    return fd < 0 ? -1 : close(fd);
}

/* Sets an ACL that differs from mode 0777 only in the permissions of USER. */
static void set_acl(const char *path, int bits) {
    struct { uint32_t version; struct { uint16_t tag, bits; uint32_t id; } entries[5]; } acl =
        {2, {{1, 7, -1}, {2, bits, USER}, {4, 7, -1}, {16, 7, -1}, {32, 7, -1}}};
    CHECK(!setxattr(path, "system.posix_acl_access", &acl, sizeof acl, 0));
}

enum revocation { MODE, OWNER, OWNING_GROUP, NEW_ACL, CHANGED_ACL, REVOCATIONS };

static void allow(const char *path, enum revocation how) {
    if (how == OWNER) CHECK(!chown(path, USER, 0) && !chmod(path, 0700));
    if (how == OWNING_GROUP) CHECK(!chown(path, 0, GROUP) && !chmod(path, 0770));
    if (how == CHANGED_ACL) set_acl(path, 7);
    if (how == MODE || how == NEW_ACL) CHECK(!chmod(path, 0777));
}

static void deny(const char *path, enum revocation how) {
    if (how == MODE) CHECK(!chmod(path, 0700));
    else if (how == OWNER || how == OWNING_GROUP) CHECK(!chown(path, 0, 0));
    else set_acl(path, 0);
}

enum use { READING, TRUNCATING, HELD_OPEN, LISTING, FIRST_LISTING, USES };

static void revoked_access(enum revocation how, const char *changed, enum use use) {
    snprintf(name, sizeof name, "revoked-%d-%zu-%d", how, strlen(changed), use);
    CHECK(!mkdir(THERE(""), 0777) && !mkdir(THERE("/d"), 0777));
    put(THERE("/d/f"), 0, "public");
    allow(THERE(changed), how);
    const char *opened = use >= LISTING ? "/d" : "/d/f";
    int flags = use >= LISTING ? O_DIRECTORY | O_NONBLOCK : use == TRUNCATING ? O_WRONLY | O_TRUNC : O_RDONLY;
    int held = open(HERE("/d/f"), use == HELD_OPEN ? O_RDONLY : O_PATH);
    struct stat status;
    if (use == HELD_OPEN) CHECK(read(held, (char[8]){0}, 8) == 6);
    if (use != FIRST_LISTING) CHECK(!open_as_user(HERE(opened), flags));
    deny(THERE(changed), how);
    put(THERE("/d/f"), 0, "secret");
    /* The kernel ignores these attributes, because its pages are invalidated during the request. */
    if (use == HELD_OPEN) CHECK(!statx(held, "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_MODE, &(struct statx){0}));
    FAILS(open_as_user(HERE(opened), flags), EACCES);
    FAILS(open_as_user(HERE(opened), flags), EACCES);
    CHECK(!stat(THERE("/d/f"), &status) && status.st_size == 6 && !close(held));
}

static void retained_access(void) {
    strcpy(name, "retained");
    CHECK(!mkdir(THERE(""), 0777) && !mkdir(THERE("/d"), 0777));
    put(THERE("/d/f"), 0, "text");
    CHECK(!open_as_user(HERE("/d/f"), O_RDONLY) && !chmod(THERE("/d/f"), 0644));
    CHECK(!open_as_user(HERE("/d/f"), O_RDONLY) && !chdir(HERE("/d")) && !chmod(THERE(""), 0700));
    /* A relative path does not lead through the closed directory. */
    for (int round = 0; round < 3; round++) CHECK(!open_as_user("f", O_RDONLY));
    FAILS(open_as_user(HERE("/d/f"), O_RDONLY), EACCES);
    CHECK(!chdir("/") && !chmod(THERE("/d/f"), 0) && !open2(HERE("/d/f"), O_RDWR));
}

static void permissions(void) {
    for (int how = 0; how < REVOCATIONS; how++) {
        for (int use = 0; use < LISTING; use++)
            revoked_access(how, "/d/f", use), revoked_access(how, "/d", use), revoked_access(how, "", use);
        for (int use = LISTING; use < USES; use++) revoked_access(how, "/d", use), revoked_access(how, "", use);
    }
    retained_access();
}

enum { LENGTH = 3 * 4096 + 100 };
/* How the kernel has obtained the pages. */
enum source { FAULT, EARLIER_READ, EARLIER_WRITE, SOURCES };

static void expect_contents(const char *path, const char *expected) {
    static char got[LENGTH + 1];
    int fd = open(path, O_RDONLY);
    CHECK(fd >= 0 && read(fd, got, sizeof got) == LENGTH && !memcmp(got, expected, LENGTH) && !close(fd));
}

/* Both mounts change different bytes of the same pages. `step` is the distance between the stores. */
static void shared_pages(enum source source, int step, int stores_first) {
    static char expected[LENGTH + 1];
    snprintf(name, sizeof name, "mapped-%d-%d-%d", source, step, stores_first);
    memset(expected, '.', LENGTH);
    put(source == EARLIER_WRITE ? HERE("") : THERE(""), 0, expected);
    if (source == EARLIER_READ) expect_contents(HERE(""), expected);
    int fd = open(HERE(""), O_RDWR);
    char *map = mmap(NULL, LENGTH, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    CHECK(map != MAP_FAILED && !memcmp(map, expected, LENGTH));
    /* The second round stores the bytes that the pages had at first. */
    for (int round = 0; round < 3; round++) {
        for (int part = 0; part < 2; part++)
            if (part != stores_first)
                for (int at = 0; at < LENGTH; at += step) map[at] = expected[at] = "a.b"[round];
            else
                for (int at = 1 + 4 * round; at < LENGTH; at += 4096) put(THERE(""), at, "X"), expected[at] = 'X';
        CHECK(!msync(map, LENGTH, MS_SYNC) && !fsync(fd));
        expect_contents(THERE(""), expected);
    }
    CHECK(!munmap(map, LENGTH) && !close(fd));
}

/* The mount has no copy of the first page, because too many have been read since. */
static void large_mapping(void) {
    const size_t length = 80 << 20;
    strcpy(name, "large");
    put(THERE(""), 0, "...");
    CHECK(!truncate(THERE(""), length));
    int fd = open(HERE(""), O_RDWR);
    volatile char *map = mmap(NULL, length, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    CHECK(map != MAP_FAILED);
    for (size_t at = 0; at < length; at += 4096) (void)map[at];
    put(THERE(""), 2, "X");
    for (int wait = 0; map[2] != 'X'; wait++) CHECK(wait < 3000 && !usleep(10000));
    CHECK(!munmap((char *)map, length) && !close(fd));
}

static void mappings(void) {
    for (int source = 0; source < SOURCES; source++)
        for (int first = 0; first < 2; first++) shared_pages(source, 4096, first), shared_pages(source, 2, first);
    large_mapping();
}

int main(int count, char **words) {
    CHECK(count == 4);
    roots[0] = words[2], roots[1] = words[3];
    umask(0);
    if (!strcmp(words[1], "unknown"))
        for (int at = 0; at < 16; at++) unknown_call(at / 2, at % 2);
    if (!strcmp(words[1], "permissions")) permissions();
    if (!strcmp(words[1], "mappings")) mappings();
    return 0;
}

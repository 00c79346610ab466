/* Runs seeded permission cases in a directory and prints each outcome, for comparison between filesystems.
 *
 * Usage: permissions DIR SEED ROUNDS [unseen]
 *
 * A round tries every operation as every kind of caller, each on a new directory and file with random owners, modes,
 * ACLs and file capabilities. "unseen" leaves out the set-id cases that a mount cannot decide without /proc. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <linux/capability.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <unistd.h>

#define CHECK(x) do { if (!(x)) { fprintf(stderr, "line %d: %s (errno %d)\n", __LINE__, #x, errno); _exit(255); } } while (0)
#define COUNT(array) (sizeof(array) / sizeof *(array))
#define PICK(...) ((int[]){__VA_ARGS__})[lrand48() % COUNT(((int[]){__VA_ARGS__}))]
#define IS(name) (!strcmp(op, name))

/* The user namespace maps USER and MAPPED, but not OTHER. Each is both a user and a group. */
enum { USER = 4001, MAPPED, OTHER };
enum { ROOT, LIMITED_ROOT, PLAIN, MEMBER, CAPABLE, NAMESPACE, CALLERS };
static const char *callers[] = {"root", "limited-root", "plain", "member", "capable", "userns"};
static const char *ops[] = {
    "write", "direct", "truncate", "ftruncate", "otrunc", "chmod", "create", "fallocate", "punch", "copy", "chown", "chgrp",
    "nochown", "acl", "modeacl", "mkdir", "mknod", "link", "rename", "unlink", "touch", "utimes", "user", "trusted", "setcap", "list",
};
/* For the operations before this one, the request itself says whether set-id bits must go. */
enum { FIRST_UNFLAGGED = 7 };

static int set_acl(const char *path, int mode, int named) {
    struct { uint32_t version; struct { uint16_t tag, bits; uint32_t id; } entries[5]; }
        full = {2, {{1, mode >> 6 & 7}, {2, 7, USER}, {4, 4}, {16, mode >> 3 & 7}, {32, mode & 7}}},
        plain = {2, {{1, mode >> 6 & 7}, {4, mode >> 3 & 7}, {32, mode & 7}}};
    return setxattr(path, "system.posix_acl_access", named ? &full : &plain, named ? 44 : 28, 0);
}

static int set_capability(void) {
    uint32_t value[5] = {VFS_CAP_REVISION_2, 1 << CAP_NET_RAW};
    return setxattr("f", "security.capability", value, sizeof value, 0);
}

static long run(const char *op, int mode, int id, int source) {
    static _Alignas(4096) char page[4096];
    if (IS("truncate")) return truncate("f", 1);
    if (IS("otrunc")) return open("f", O_WRONLY | O_TRUNC);
    if (IS("chmod")) return chmod("f", mode);
    if (IS("create")) return open("new", O_WRONLY | O_CREAT, mode);
    if (IS("chown")) return chown("f", id, -1);
    if (IS("chgrp")) return chown("f", -1, id);
    if (IS("nochown")) return chown("f", -1, -1);
    if (IS("acl") || IS("modeacl")) return set_acl("f", mode, IS("acl"));
    if (IS("mkdir")) return mkdir("new", mode);
    if (IS("mknod")) return mknod("new", S_IFCHR | mode, 0x103);
    if (IS("link")) return link("f", "new");
    if (IS("rename")) return rename("f", "new");
    if (IS("unlink")) return unlink("f");
    if (IS("touch")) return utimensat(AT_FDCWD, "f", NULL, 0);
    if (IS("utimes")) return utimensat(AT_FDCWD, "f", (struct timespec[]){{1}, {2}}, 0);
    if (IS("user")) return setxattr("f", "user.a", "b", 1, 0);
    if (IS("trusted")) return setxattr("f", "trusted.a", "b", 1, 0);
    if (IS("setcap")) return set_capability();
    if (IS("list")) {
        if (listxattr("f", page, sizeof page) < 0) return -1;
        errno = ENODATA;
        return memmem(page, sizeof page, "trusted.", 8) ? 0 : -1;
    }
    int fd = open("f", O_WRONLY | (IS("direct") ? O_DIRECT : 0));
    if (fd < 0) return -1;
    if (IS("ftruncate")) return ftruncate(fd, 1);
    if (IS("fallocate")) return fallocate(fd, 0, 0, 9000);
    if (IS("punch")) return fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, 1);
    if (IS("copy")) return copy_file_range(source, &(off64_t){0}, fd, NULL, 4, 0);
    return write(fd, page, sizeof page);
}

static void become(int caller, uint32_t capabilities) {
    CHECK(!setgroups(caller == MEMBER ? 2 : 0, (gid_t[]){MAPPED, OTHER}));
    if (caller == ROOT) return;
    if (caller != LIMITED_ROOT) CHECK(!prctl(PR_SET_KEEPCAPS, 1) && !setgid(USER) && !setuid(USER));
    if (caller == NAMESPACE) capabilities = 1 << CAP_SYS_ADMIN;
    struct __user_cap_data_struct data[2] = {{capabilities, capabilities}};
    CHECK(!syscall(SYS_capset, &(struct __user_cap_header_struct){_LINUX_CAPABILITY_VERSION_3}, data));
    if (caller == NAMESPACE) CHECK(!unshare(CLONE_NEWUSER) && !raise(SIGSTOP));
}

static void map_ids(pid_t child, const char *name) {
    char path[64];
    sprintf(path, "/proc/%d/%s", child, name);
    int fd = open(path, O_WRONLY);
    CHECK(dprintf(fd, "0 %d 2\n", USER) > 0 && !close(fd));
}

static void show(const char *path, int with_capability) {
    struct stat s;
    if (stat(path, &s)) return;
    printf(" %s=%o,%d:%d", path, s.st_mode, s.st_uid, s.st_gid);
    if (S_ISREG(s.st_mode)) printf(",%ld", (long)s.st_size);
    if (with_capability && getxattr(path, "security.capability", NULL, 0) > 0) printf(",cap");
}

static void randomize(const char *path, int mode) {
    int uid = PICK(0, USER, USER, MAPPED, OTHER), gid = PICK(0, USER, MAPPED, OTHER);
    CHECK(!chown(path, uid, gid) && !chmod(path, mode));
    if (PICK(0, 0, 0, 0, 1)) CHECK(!set_acl(path, mode, 1) && printf(" acl"));
}

static int file_mode(void) {
    int special = PICK(0, 02000, 02000, 04000, 06000);
    return special | PICK(0666, 0666, 0777, 0767, 0660, 0770, 0644, 0);
}

static void one_case(int number, unsigned op_index, int caller, int unseen, int source) {
    static const int relevant[] = {CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID, CAP_MKNOD, CAP_SYS_ADMIN, CAP_SETFCAP};
    const char *op = ops[op_index];
    char name[16];
    sprintf(name, "%d", number);
    printf("%s %s %s", name, op, callers[caller]);
    CHECK(!mkdir(name, 0777) && !chdir(name) && !mknod("f", 0600, 0) && !truncate("f", 2));
    int initial = file_mode(), mode = file_mode(), id = PICK(USER, MAPPED, OTHER), status;
    if (unseen && (op_index >= FIRST_UNFLAGGED || !(initial & S_IXGRP))) initial &= 0777;
    /* The NameNode always protects hard links; for a local filesystem that is a sysctl. */
    if (IS("link")) initial = 0666;
    randomize("f", initial);
    if (IS("link")) CHECK(!removexattr("f", "system.posix_acl_access"));
    randomize(".", PICK(0777, 01777, 02777, 02777, 02775, 0755, 0770));
    /* FUSE cannot tell the other cases of chown(-1, -1) from a write; see S21. */
    if (IS("nochown")) CHECK(!chown("f", caller <= LIMITED_ROOT ? 0 : USER, -1) && !chmod("f", initial));
    else if (PICK(0, 0, 1)) CHECK(!set_capability());
    if (IS("list") && !unseen) CHECK(!setxattr("f", "trusted.a", "b", 1, 0));
    uint32_t capabilities = 0;
    if (caller == LIMITED_ROOT || caller == CAPABLE)
        for (unsigned i = 0; i < COUNT(relevant); i++) capabilities |= (uint32_t)PICK(0, 1) << relevant[i];
    show(".", 0), show("f", 1);
    pid_t child = fork();
    if (!child) {
        become(caller, capabilities);
        _exit(run(op, mode, caller == NAMESPACE ? id - USER : id, source) < 0 ? errno : 0);
    }
    CHECK(waitpid(child, &status, WUNTRACED) == child);
    if (WIFSTOPPED(status)) {
        map_ids(child, "uid_map"), map_ids(child, "gid_map");
        CHECK(!kill(child, SIGCONT) && waitpid(child, &status, 0) == child);
    }
    CHECK(WIFEXITED(status) && WEXITSTATUS(status) != 255);
    printf(" caps=%x mode=%o id=%d -> errno %d", capabilities, mode, id, WEXITSTATUS(status));
    /* The kernel removes file capabilities before a FUSE filesystem can refuse a chown. */
    show("f", !(status && (IS("chown") || IS("chgrp")))), show("new", 1);
    CHECK(puts("") >= 0 && !chdir(".."));
}

int main(int count, char **words) {
    CHECK(count >= 4 && !mkdir(words[1], 0755) && !chdir(words[1]));
    srand48(atoi(words[2]));
    umask(002);
    int source = open("source", O_RDWR | O_CREAT, 0644), number = 0;
    CHECK(write(source, "data", 4) == 4);
    for (int round = atoi(words[3]); round > 0; round--)
        for (unsigned op = 0; op < COUNT(ops); op++)
            for (int caller = 0; caller < CALLERS; caller++) one_case(number++, op, caller, count > 4, source);
    return 0;
}

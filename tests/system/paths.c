/* Calls by path on names that another mount has changed. Usage: paths THERE HERE [unseen]
 * THERE and HERE are one directory on two mounts; HERE caches names for longer than the run takes. With `unseen`, its
 * mount cannot see this process, and the cases that need that are left out. Exits with 0 if all checks hold. */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <unistd.h>

#define CHECK(x) do { if (!(x)) { fprintf(stderr, "%s, line %d: %s (errno %d)\n", name, __LINE__, #x, errno); exit(1); } } while (0)
#define FAILS(x, number) CHECK((x) < 0 && errno == (number))

static const char *roots[2];
static int unseen;
/* Every case has its own files, whose names start with this. */
static char name[64];

static const char *path(int root, const char *suffix) {
    static char paths[8][4096];
    static unsigned next;
    char *path = paths[next++ % 8];
    snprintf(path, sizeof *paths, "%s/%s%s", roots[root], name, suffix);
    return path;
}
#define THERE(suffix) path(0, suffix)
#define HERE(suffix) path(1, suffix)

static int put(const char *path, int flags, const char *text) {
    int fd = open(path, O_WRONLY | flags, 0755);
    if (fd < 0) return -1;
    CHECK(write(fd, text, strlen(text)) == (ssize_t)strlen(text));
    return close(fd);
}

static int holds(const char *path, const char *text) {
    char got[64] = "";
    int fd = open(path, O_RDONLY);
    return fd >= 0 && read(fd, got, sizeof got - 1) >= 0 && !close(fd) && !strcmp(got, text);
}

static struct stat status(const char *path) {
    struct statx fresh;
    CHECK(!statx(AT_FDCWD, path, AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, &fresh));
    return (struct stat){.st_ino = fresh.stx_ino, .st_mode = fresh.stx_mode, .st_uid = fresh.stx_uid,
        .st_size = fresh.stx_size, .st_nlink = fresh.stx_nlink, .st_mtime = fresh.stx_mtime.tv_sec,
        .st_ctim = {fresh.stx_ctime.tv_sec, fresh.stx_ctime.tv_nsec}};
}

static const char *through(int fd) {
    static char path[64];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    return path;
}

enum call { READ, APPEND, OVERWRITE, TRUNCATE, LINK, CHMOD, CHOWN, UTIMENS, SETXATTR, REMOVEXATTR, CALLS };
enum change { REPLACE, REPLACE_LINKED, ROTATE, ROTATE_DIRECTORY, REDIRECT, REMOVE, CHANGES };

/* Makes a call on HERE/f. If it succeeds, checks that it reached THERE/f. */
static int make_call(enum call call) {
    const char *here = HERE("/f"), *there = THERE("/f");
    struct timespec times[2] = {{5}, {5}};
    char value[8];
    switch (call) {
    case READ: if (!holds(here, "new")) return -1; break;
    case APPEND: if (put(here, O_APPEND, "+")) return -1; CHECK(holds(there, "new+")); break;
    case OVERWRITE: CHECK(!put(here, O_CREAT | O_TRUNC, "x") && holds(there, "x")); break;
    case TRUNCATE: if (truncate(here, 1)) return -1; CHECK(holds(there, "n")); break;
    case LINK: if (link(here, HERE(".link"))) return -1; CHECK(holds(THERE(".link"), "new")); break;
    case CHMOD: if (chmod(here, 0600)) return -1; CHECK((status(there).st_mode & 0777) == 0600); break;
    case CHOWN: if (chown(here, 7, -1)) return -1; CHECK(status(there).st_uid == 7); break;
    case UTIMENS: if (utimensat(AT_FDCWD, here, times, 0)) return -1; CHECK(status(there).st_mtime == 5); break;
    case SETXATTR: if (setxattr(here, "user.b", "b", 1, 0)) return -1; CHECK(getxattr(there, "user.b", value, 8) == 1); break;
    default: if (removexattr(here, "user.a")) return -1; FAILS(getxattr(there, "user.a", value, 8), ENODATA);
    }
    return 0;
}

static void make_file(const char *path, const char *text, enum call call) {
    CHECK(!put(path, O_CREAT | O_EXCL, text));
    if (call == REMOVEXATTR) CHECK(!setxattr(path, "user.a", "a", 1, 0));
}

/* Makes the name of this case a symbolic link to a new directory. */
static void make_linked_directory(const char *suffix) {
    CHECK(!mkdir(THERE(suffix), 0755) && !symlink(strrchr(THERE(suffix), '/') + 1, THERE(".symlink")));
    CHECK(!rename(THERE(".symlink"), THERE("")));
}

static void changed_file(enum call call, enum change change, int held) {
    snprintf(name, sizeof name, "file-%d-%d-%d", call, change, held);
    if (change == REDIRECT) make_linked_directory(".1");
    else CHECK(!mkdir(THERE(""), 0755));
    make_file(THERE("/f"), "old", call);
    if (change == REPLACE_LINKED) CHECK(!link(THERE("/f"), THERE(".other")));
    int old = open(THERE("/f"), O_RDONLY), holder = open(HERE("/f"), held ? O_RDONLY : O_PATH);
    CHECK(old >= 0 && holder >= 0);
    /* The kernel may have discarded the attributes of the lookup. An unseen link must not be the call that reads them. */
    if (unseen && call == LINK) status(HERE("/f"));
    if (change == REMOVE) CHECK(!unlink(THERE("/f")));
    if (change == ROTATE) CHECK(!rename(THERE("/f"), THERE("/f.1")));
    if (change == ROTATE_DIRECTORY) CHECK(!rename(THERE(""), THERE(".1")) && !mkdir(THERE(""), 0755));
    if (change == REDIRECT) make_linked_directory(".2");
    if (change != REMOVE) {
        make_file(THERE("/new"), "new", call);
        CHECK(!rename(THERE("/new"), THERE("/f")));
    }
    struct stat before = status(through(old));
    if (change == REMOVE && call != OVERWRITE) FAILS(make_call(call), ENOENT);
    else CHECK(!make_call(call));
    struct stat after = status(through(old));
    CHECK(!memcmp(&before.st_ctim, &after.st_ctim, sizeof after.st_ctim) && holds(through(old), "old"));
    CHECK(!close(old) && !close(holder));
}

static void descriptors_keep_their_file(void) {
    strcpy(name, "descriptor");
    CHECK(!put(THERE(""), O_CREAT, "old") && !put(THERE(".new"), O_CREAT, "new"));
    int fd = open(HERE(""), O_RDWR);
    CHECK(fd >= 0 && !rename(THERE(".new"), THERE("")));
    struct timespec times[2] = {{5}, {5}};
    CHECK(holds(through(fd), "old") && !put(through(fd), O_TRUNC, "own") && !truncate(through(fd), 2));
    CHECK(!chmod(through(fd), 0640) && !fchmod(fd, 0600) && !fchown(fd, 7, -1) && !ftruncate(fd, 1));
    CHECK(!fsetxattr(fd, "user.a", "a", 1, 0) && !fremovexattr(fd, "user.a") && !futimens(fd, times));
    FAILS(linkat(AT_FDCWD, through(fd), AT_FDCWD, HERE(".link"), AT_SYMLINK_FOLLOW), ENOENT);
    struct stat own = status(through(fd));
    CHECK((own.st_mode & 0777) == 0600 && own.st_uid == 7 && own.st_mtime == 5 && holds(through(fd), "o"));
    CHECK(holds(HERE(""), "new") && (status(THERE("")).st_mode & 0777) == 0755 && !close(fd));

    fd = open(roots[1], O_TMPFILE | O_WRONLY, 0644);
    CHECK(fd >= 0 && !fchmod(fd, 0600) && !linkat(AT_FDCWD, through(fd), AT_FDCWD, HERE(".named"), AT_SYMLINK_FOLLOW));
    CHECK(!close(fd) && (status(THERE(".named")).st_mode & 0777) == 0600);
}

static void programs_and_pipes_are_current(void) {
    strcpy(name, "program");
    CHECK(!put(THERE(""), O_CREAT, "#!/bin/sh\nexit 1\n") && !put(THERE(".new"), O_CREAT, "#!/bin/sh\nexit 7\n"));
    int holder = open(HERE(""), O_RDONLY);
    CHECK(holder >= 0 && !rename(THERE(".new"), THERE("")));
    CHECK(WEXITSTATUS(system(HERE(""))) == 7 && !close(holder));

    CHECK(!mkfifo(THERE(".pipe"), 0644) && !access(HERE(".pipe"), F_OK) && !unlink(THERE(".pipe")));
    FAILS(open(HERE(".pipe"), O_RDWR), ENOENT);
}

/* Replaces the directory of this case by one that has the file `f` and the directory `sub`. */
static void replace_directory(void) {
    CHECK(!mkdir(THERE(".new"), 0755) && !put(THERE(".new/f"), O_CREAT, "new") && !mkdir(THERE(".new/sub"), 0755));
    CHECK(!rename(THERE(".new"), THERE("")));
}

static int count_entries(const char *path) {
    int count = -2;
    DIR *dir = opendir(path);
    CHECK(dir);
    while (readdir(dir)) count++;
    closedir(dir);
    return count;
}

enum former { EMPTY, EMPTIED, RENAMED, FORMERS };

static void replaced_directory(int call, enum former former) {
    snprintf(name, sizeof name, "directory-%d-%d", call, former);
    CHECK(!mkdir(THERE(""), 0755) && !put(THERE(".outside"), O_CREAT, "outside"));
    if (former != EMPTY) CHECK(!put(THERE("/f"), O_CREAT, "old") && !access(HERE("/f"), F_OK));
    CHECK(!access(HERE(""), F_OK));
    if (former == EMPTIED) CHECK(!unlink(THERE("/f")));
    if (former == RENAMED) CHECK(!mkdir(THERE("/sub"), 0755) && !rename(THERE(""), THERE(".old")));
    replace_directory();
    int fd, entries = 3;
    switch (call) {
    case 0: CHECK(holds(HERE("/f"), "new")); entries = 2; break;
    case 1: CHECK(count_entries(HERE("")) == 2); entries = 2; break;
    case 2: CHECK(!put(HERE("/g"), O_CREAT, "")); break;
    case 3: CHECK(!mkdir(HERE("/g"), 0755)); break;
    case 4: CHECK(!mkfifo(HERE("/g"), 0644)); break;
    case 5: CHECK(!symlink("f", HERE("/g"))); break;
    case 6: CHECK(!link(HERE(".outside"), HERE("/g"))); break;
    case 7: CHECK(!link(HERE("/f"), HERE("/g")) && holds(THERE("/g"), "new")); break;
    case 8: CHECK(!rename(HERE(".outside"), HERE("/g"))); break;
    case 9: CHECK(!rename(HERE("/f"), HERE(".moved"))); entries = 1; break;
    case 10: CHECK(!unlink(HERE("/f"))); entries = 1; break;
    case 11: CHECK(!rmdir(HERE("/sub"))); entries = 1; break;
    case 12: CHECK(!mkdir(HERE("/sub/g"), 0755) && count_entries(THERE("/sub")) == 1); entries = 2; break;
    case 13: fd = open(HERE(""), O_TMPFILE | O_WRONLY, 0644); CHECK(fd >= 0 && !close(fd)); entries = 2; break;
    case 14: CHECK(!chmod(HERE(""), 0700) && (status(THERE("")).st_mode & 0777) == 0700); entries = 2; break;
    case 15: FAILS(put(HERE("/f"), O_CREAT | O_EXCL, ""), EEXIST); entries = 2; break;
    default: FAILS(mkdir(HERE("/sub"), 0755), unseen && former != RENAMED ? ESTALE : EEXIST); entries = 2;
    }
    if (former == RENAMED) CHECK(count_entries(THERE(".old")) == 2 && holds(THERE(".old/f"), "old"));
    CHECK(count_entries(THERE("")) == entries);
}

/* A directory has taken the place of a renamed one, and has other names. */
static void name_in_successor(int call) {
    snprintf(name, sizeof name, "successor-%d", call);
    CHECK(!mkdir(THERE(""), 0755) && !mkdir(THERE("/d"), 0755) && !access(HERE("/d"), F_OK));
    CHECK(!put(THERE("/d/gone"), O_CREAT, "old"));
    if (call >= 9) CHECK(!chdir(HERE("")));
    CHECK(!rename(THERE(""), THERE(".old")) && !mkdir(THERE(""), 0755) && !mkdir(THERE("/d"), 0755));
    CHECK(!put(THERE("/d/f"), O_CREAT, "new") && !mkdir(THERE("/d/sub"), 0755));
    /* S44 excepts a renamed directory above a delegated one, so any delegation of the old one is recalled. */
    CHECK(!mkdir(THERE(".old/d/recall"), 0755) && !rmdir(THERE(".old/d/recall")));
    switch (call) {
    case 0: CHECK(holds(HERE("/d/f"), "new")); break;
    case 1: CHECK(!chmod(HERE("/d/f"), 0600)); break;
    case 2: CHECK(!rename(HERE("/d/f"), HERE("/d/g")) && holds(THERE("/d/g"), "new")); break;
    case 3: CHECK(!unlink(HERE("/d/f")) && count_entries(THERE("/d")) == 1); break;
    case 4: CHECK(!mkdir(HERE("/d/sub/g"), 0755) && count_entries(THERE("/d/sub")) == 1); break;
    case 5: CHECK(!link(HERE("/d/f"), HERE(".link")) && holds(THERE(".link"), "new")); break;
    case 6: FAILS(mkdir(HERE("/d/sub/"), 0755), EEXIST); break;
    case 7: CHECK(!put(HERE("/d/gone"), O_CREAT | O_EXCL, "own") && holds(THERE("/d/gone"), "own")); break;
    case 8: CHECK(!mkdir(HERE("/d/gone"), 0755) && count_entries(THERE("/d/gone")) == 0); break;
    /* A relative path stays in the renamed directory. */
    case 9: FAILS(open("d/f", O_RDONLY), ENOENT); FAILS(mkdir("d/sub/g", 0755), ENOENT); break;
    case 10: CHECK(!put("d/f", O_CREAT, "own") && holds(THERE(".old/d/f"), "own") && holds(THERE("/d/f"), "new")); break;
    case 11: FAILS(put("d/gone", O_CREAT | O_EXCL, ""), EEXIST); FAILS(mkdir("d/gone", 0755), EEXIST); break;
    default: CHECK(!mkdir("d/sub", 0755) && count_entries(THERE(".old/d")) == 2);
    }
    CHECK(!chdir("/"));
}

/* The kernel has the directory in one parent, and the other mount has moved it to another. */
static void moved_directory(int call) {
    snprintf(name, sizeof name, "moved-%d", call);
    CHECK(!mkdir(THERE(".a"), 0777) && !mkdir(THERE(".b"), 0777) && !mkdir(THERE(".c"), 0777));
    CHECK(!mkdir(THERE(".a/d"), 0777) && !put(THERE(".a/d/f"), O_CREAT, "f"));
    int held = open(HERE(".a/d"), O_RDONLY);
    CHECK(held >= 0 && holds(HERE(".a/d/f"), "f") && !rename(THERE(".a/d"), THERE(".b/d")));
    const char *to = call == 0 ? ".a/d" : ".c/d", *file = call == 0 ? ".a/d/f" : ".c/d/f";
    if (call == 2) CHECK(!mkdir(THERE(to), 0755));
    /* A user without capabilities makes the kernel read the directory's attributes and ACL. */
    if (call == 3) CHECK(!chdir(HERE(".b")) && !seteuid(7));
    if (call == 2) CHECK(!renameat2(AT_FDCWD, HERE(to), AT_FDCWD, HERE(".b/d"), RENAME_EXCHANGE));
    else if (call == 3) CHECK(!rename("d", "../moved-3.c/d"));
    else CHECK(!rename(HERE(".b/d"), HERE(to)));
    CHECK(!faccessat(held, "f", F_OK, 0));
    CHECK(!seteuid(0) && !chdir("/"));
    struct stat own;
    CHECK(holds(HERE(file), "f") && holds(THERE(file), "f") && !put(HERE(file), O_APPEND, "+"));
    CHECK(!fstat(held, &own) && status(HERE(to)).st_ino == own.st_ino && !close(held));
}

static void removed_working_directory(void) {
    strcpy(name, "working");
    CHECK(!mkdir(THERE(""), 0755) && !chdir(HERE("")));
    replace_directory();
    CHECK(count_entries(".") == 0);
    FAILS(open("f", O_RDONLY), unseen ? ESTALE : ENOENT);
    FAILS(open("missing", O_RDONLY), ENOENT);
    FAILS(put("g", O_CREAT, ""), ENOENT);
    FAILS(mkdir("g", 0755), ENOENT);
    CHECK(!chdir("/") && count_entries(THERE("")) == 2);

    /* A working directory that was renamed is still itself. */
    CHECK(count_entries(HERE("")) == 2 && !chdir(HERE("")));
    CHECK(!rename(THERE(""), THERE(".moved")));
    CHECK(!put("f", O_APPEND, "+") && !chmod("f", 0600) && count_entries(".") == 2);
    struct sockaddr_un address = {AF_UNIX, "socket"};
    int listener = socket(AF_UNIX, SOCK_STREAM, 0);
    CHECK(!bind(listener, (struct sockaddr *)&address, sizeof address) && !close(listener));
    CHECK(!put("g", O_CREAT, "") && !mkdir("d", 0755) && !rename("g", "d/g") && !unlink("socket"));
    CHECK(!chdir("/") && holds(THERE(".moved/f"), "new+") && holds(THERE(".moved/d/g"), ""));
}

static void removed_after_listing(int call) {
    snprintf(name, sizeof name, "listed-%d", call);
    CHECK(!mkdir(THERE(""), 0755) && !put(THERE("/lock"), O_CREAT, "") && !put(THERE("/f"), O_CREAT, ""));
    CHECK(count_entries(HERE("")) == 2 && !unlink(THERE("/lock")));
    switch (call) {
    case 0: CHECK(!put(HERE("/lock"), O_CREAT | O_EXCL, "")); break;
    case 1: CHECK(!mkdir(HERE("/lock"), 0755)); break;
    case 2: CHECK(!mkfifo(HERE("/lock"), 0644)); break;
    case 3: CHECK(!symlink("f", HERE("/lock"))); break;
    case 4: CHECK(!link(HERE("/f"), HERE("/lock"))); break;
    default: CHECK(!renameat2(AT_FDCWD, HERE("/f"), AT_FDCWD, HERE("/lock"), RENAME_NOREPLACE));
    }
}

static void changed_files(int call) {
    for (int change = 0; change < CHANGES; change++) {
        int may_hold = !unseen || call < CHMOD;
        changed_file(call, change, may_hold && change != REPLACE_LINKED);
        if (may_hold && change == REPLACE) changed_file(call, change, 0);
    }
}

static void replaced_directories(int call) {
    for (int former = 0; former < FORMERS; former++)
        /* Without /proc, the mount cannot tell mkfifo from bind, or chmod from fchmod. */
        if (!(unseen && former == RENAMED && (call == 4 || call == 14))) replaced_directory(call, former);
}

/* Runs the cases concurrently, since they mostly wait. */
static void each(int count, void (*run)(int)) {
    int result, failed = 0;
    for (int call = 0; call < count; call++)
        if (!fork()) run(call), exit(0);
    while (wait(&result) > 0) failed |= result;
    CHECK(!failed);
}

int main(int count, char **words) {
    CHECK(count >= 3);
    roots[0] = words[1], roots[1] = words[2], unseen = count > 3;
    umask(0);
    each(CALLS, changed_files);
    each(17, replaced_directories);
    /* One at a time, because the changes of one case make the mount request the directories of the others. */
    for (int call = 0; call <= 12 && !unseen; call++) name_in_successor(call);
    /* The kernel cannot move an entry while another process renames (S29). */
    for (int call = 0; call <= 3 && !unseen; call++) moved_directory(call);
    descriptors_keep_their_file();
    programs_and_pipes_are_current();
    removed_working_directory();
    for (int call = 0; call <= 5; call++) removed_after_listing(call);
    return 0;
}

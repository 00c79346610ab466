// The calls that Hadoop deployments rely on: Deployment CASE [ARGUMENT]. long_deployment.py prepares each case.

import java.io.File;
import java.io.IOException;
import java.security.PrivilegedExceptionAction;
import java.util.Arrays;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Options.HandleOpt;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.SafeModeAction;
import org.apache.hadoop.fs.Trash;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.delegation.AbstractDelegationTokenIdentifier;

public class Deployment {
  static final int MIB = 1 << 20;
  static final Configuration CONF = new Configuration();
  static DistributedFileSystem fs;

  public static void main(String[] args) throws Exception {
    fs = (DistributedFileSystem) FileSystem.get(CONF);
    for (String name : args) {
      Deployment.class.getDeclaredMethod(name).invoke(null);
    }
    Runtime.getRuntime().halt(0);
  }

  static FileSystem as(UserGroupInformation user) throws Exception {
    return user.doAs((PrivilegedExceptionAction<FileSystem>) () -> FileSystem.newInstance(CONF));
  }

  static FileSystem as(String name) throws Exception {
    return as(UserGroupInformation.createRemoteUser(name));
  }

  static int shell(String line) throws Exception {
    return new FsShell(CONF).run(line.split(" "));
  }

  /** /project has links to the directory /shared and to its file. */
  static void links() throws Exception {
    Checks.equal(0, shell("-chmod 640 /project/file"));
    Checks.equal(0, shell("-chmod -R 700 /project"));
    Checks.equal(0, shell("-chown -R nobody /project"));
    Checks.equal(0, shell("-setfacl -R -m user:nobody:rwx /project"));
    shell("-setrep -R 1 /project");
    Checks.equal(true, fs.listStatus(new Path("/project"))[0].isSymlink());
    Checks.equal("data", Checks.cat(fs, "/project/dir/table"));
    Checks.equal(0, shell("-rm -r /project"));
    var table = fs.getFileStatus(new Path("/shared/table"));
    Checks.equal("rw-r----- root 3", table.getPermission() + " " + table.getOwner() + " " + table.getReplication());
    var shared = fs.getFileStatus(new Path("/shared"));
    Checks.equal("rwxr-xr-x root", shared.getPermission() + " " + shared.getOwner());
  }

  /** "admin" is in the supergroup, and "hive" may act for "nobody". */
  static void users() throws Exception {
    Checks.put(fs, "/private/f", "secret");
    fs.setPermission(new Path("/private"), new FsPermission("700"));
    var admin = (DistributedFileSystem) as("admin");
    Checks.equal("secret", Checks.cat(admin, "/private/f"));
    Checks.put(admin, "/private/own", "");
    Checks.equal("admin", fs.getFileStatus(new Path("/private/own")).getOwner());
    admin.setOwner(new Path("/private/own"), "hive", null);
    admin.setQuota(new Path("/private"), 10, Long.MAX_VALUE);
    Checks.equal(false, admin.listCorruptFileBlocks(new Path("/")).hasNext());
    Checks.fails("Superuser privilege", () -> as("hive").listCorruptFileBlocks(new Path("/")));

    var hive = UserGroupInformation.createRemoteUser("hive");
    var proxy = as(UserGroupInformation.createProxyUser("nobody", hive));
    Checks.fails("user=nobody", () -> Checks.cat(proxy, "/private/f"));
    var refused = as(UserGroupInformation.createProxyUser("admin", hive));
    for (int n = 0; n < 20; n++) {
      Checks.fails("not allowed to impersonate admin", () -> refused.exists(new Path("/")));
      Checks.fails("unknown user stranger", () -> as("stranger").exists(new Path("/")));
    }
  }

  static void handles() throws Exception {
    for (String top : new String[] {"/handles", "/part/handles"}) {
      Checks.put(fs, top + "/old", "first");
      var status = fs.getFileStatus(new Path(top + "/old"));
      var handle = fs.getPathHandle(status, HandleOpt.reference());
      fs.rename(status.getPath(), new Path(top + "/new"));
      Checks.put(fs, top + "/old", "second");
      Checks.equal("first", new String(fs.open(handle).readAllBytes()));
      long id = fs.getClient().getFileInfo(top).getFileId();
      Checks.equal("second", Checks.cat(as("nobody"), "/.reserved/.inodes/" + id + "/old"));
      fs.setPermission(new Path(top), new FsPermission("700"));
      Checks.fails("AccessControlException", () -> as("nobody").open(handle));
      fs.delete(new Path(top + "/new"), false);
      Checks.fails("InvalidPathHandleException", () -> fs.open(handle));
      Checks.equal(top.replace("handles", ""), (fs.getEnclosingRoot(new Path(top)).toUri().getPath() + "/").replace("//", "/"));
    }
  }

  static String usage(String path) throws IOException {
    var usage = fs.getQuotaUsage(new Path(path));
    return usage.getFileAndDirectoryCount() + " " + usage.getSpaceConsumed() / 3;
  }

  static void quotas() throws Exception {
    Checks.put(fs, "/stage/job/a", "12345");
    Checks.put(fs, "/stage/job/b", "1");
    Checks.put(fs, "/stage/large", "x".repeat(100));
    fs.mkdirs(new Path("/quota"));
    fs.setQuota(new Path("/quota"), 5, 3 * 100);
    Checks.equal(true, fs.rename(new Path("/stage/job"), new Path("/quota")));
    Checks.equal("4 6", usage("/quota"));
    Checks.fails("DSQuotaExceeded", () -> fs.rename(new Path("/stage/large"), new Path("/quota")));
    Checks.fails("NSQuotaExceeded", () -> fs.rename(new Path("/stage"), new Path("/quota")));
    CONF.setLong("fs.trash.interval", 10);
    Checks.equal(true, Trash.moveToAppropriateTrash(fs, new Path("/quota/job"), CONF));
    CONF.unset("fs.trash.interval");
    Checks.equal("12345", Checks.cat(fs, "/user/root/.Trash/Current/quota/job/a"));
  }

  static void times() throws Exception {
    Path path = new Path("/times");
    var out = fs.create(path);
    out.write(1);
    out.hflush();
    fs.setTimes(path, 1000, -1);
    long before = System.currentTimeMillis();
    out.close();
    long closed = fs.getFileStatus(path).getModificationTime();
    Checks.equal(true, closed >= before - 1 && closed <= System.currentTimeMillis());
    fs.setTimes(path, 1000, -1);
    fs.truncate(path, 1);
    Checks.equal(1000L, fs.getFileStatus(path).getModificationTime());
  }

  static void safeMode() throws Exception {
    Checks.equal(false, fs.setSafeMode(SafeModeAction.GET));
    var open = fs.create(new Path("/open"));
    var user = (DistributedFileSystem) as("nobody");
    Checks.fails("Superuser privilege", () -> user.setSafeMode(SafeModeAction.ENTER));
    Checks.equal(true, fs.setSafeMode(SafeModeAction.ENTER));
    Checks.fails("safe mode", () -> fs.mkdirs(new Path("/refused")));
    Checks.fails("safe mode", () -> fs.delete(new Path("/open"), false));
    open.writeBytes("finished");
    open.close();
    Checks.equal("finished", Checks.cat(user, "/open"));
    Checks.equal(false, fs.setSafeMode(SafeModeAction.LEAVE));
    Checks.equal(true, fs.delete(new Path("/open"), false));
  }

  static void fill(java.io.OutputStream out, int bytes, char letter) throws IOException {
    byte[] data = new byte[bytes];
    Arrays.fill(data, (byte) letter);
    out.write(data);
    out.close();
  }

  /** A reader of two blocks gets an error or old data, and an append does not disturb it. */
  static void readers() throws Exception {
    Path path = new Path("/read");
    for (int kept : new int[] {0, 20 * MIB, 48 * MIB}) {
      fill(fs.create(path, true, 4096, (short) 1, 24 * MIB), 48 * MIB, 'o');
      var in = fs.open(path);
      int[] read = {in.read() == 'o' ? 1 : 0};
      fs.truncate(path, kept);
      fill(fs.append(path), 49 * MIB - kept, 'n');
      Checks.Action finish = () -> {
        byte[] buffer = new byte[MIB];
        for (int count; read[0] < 48 * MIB && (count = in.read(buffer)) > 0; read[0] += count) {
          Checks.equal(-1, new String(buffer, 0, count).indexOf('n'));
        }
      };
      if (kept == 48 * MIB) {
        finish.run();
      } else {
        Checks.fails("has changed", finish);
      }
      Checks.equal(true, kept == 20 * MIB || read[0] == (kept == 0 ? 24 : 48) * MIB);
    }
  }

  /** The same while a mount writes from `offset` to a byte beyond the end, with and without closing the file. */
  static void overwrites() throws Exception {
    Path path = new Path("/overwritten");
    int size = 48 * MIB + 100;
    for (int offset : new int[] {0, size}) {
      for (boolean closes : new boolean[] {false, true}) {
        fill(fs.create(path, true, 4096, (short) 3, 24 * MIB), size, 'o');
        var mount = new java.io.RandomAccessFile("mnt/overwritten", "rw");
        try (var in = fs.open(path)) {
          int[] read = {in.read() == 'o' ? 1 : 0};
          mount.seek(offset);
          mount.write("n".repeat(size + 1 - offset).getBytes());
          if (closes) {
            mount.close();
          }
          Checks.Action finish = () -> {
            byte[] buffer = new byte[MIB];
            for (int count; read[0] < size && (count = in.read(buffer, 0, Math.min(MIB, size - read[0]))) > 0; ) {
              Checks.equal(-1, new String(buffer, 0, count).indexOf('n'));
              read[0] += count;
            }
          };
          if (offset == size) {
            finish.run();
            Checks.equal(size, read[0]);
          } else {
            Checks.fails("has changed", finish);
          }
        }
        mount.close();
        Checks.equal(true, Checks.cat(fs, "/overwritten").equals("o".repeat(offset) + "n".repeat(size + 1 - offset)));
      }
    }
  }

  /** With token authentication. */
  static void tokens() throws Exception {
    var token = fs.getDelegationToken("root");
    var identifier = (AbstractDelegationTokenIdentifier) token.decodeIdentifier();
    Checks.equal("root root", identifier.getOwner() + " " + identifier.getRenewer());
    Checks.equal(7L, Math.round((identifier.getMaxDate() - identifier.getIssueDate()) / 864e5));
    Checks.equal(24L, Math.round((token.renew(CONF) - System.currentTimeMillis()) / 36e5));
    Checks.fails("whose renewer is 'yarn'", () -> fs.getDelegationToken("yarn").renew(CONF));
    var task = UserGroupInformation.createRemoteUser("task");
    task.addToken(token);
    var job = as(task);
    Checks.put(job, "/job", "output");
    Checks.equal("output", Checks.cat(job, "/job"));
    Checks.fails("can be requested only", () -> job.getDelegationToken("root"));
    token.cancel(CONF);
    Thread.sleep(3100);
    for (int n = 0; n < 5; n++) {
      Checks.fails("expired or revoked", () -> job.exists(new Path("/job")));
    }
  }

  /** Keeps a busy and an idle file open until the file "stop" exists. "lines" shows the progress. */
  static void openFiles() throws Exception {
    var idle = fs.create(new Path("/idle"));
    var busy = fs.create(new Path("/busy"));
    idle.writeBytes("before ");
    idle.hflush();
    int lines = 0;
    for (; !new File("stop").exists(); lines++) {
      busy.writeBytes("line\n");
      busy.hflush();
      java.nio.file.Files.writeString(java.nio.file.Path.of("lines"), "x".repeat(lines));
      Thread.sleep(50);
    }
    idle.writeBytes("after");
    idle.close();
    busy.close();
    Checks.equal("before after", Checks.cat(fs, "/idle"));
    Checks.equal("line\n".repeat(lines), Checks.cat(fs, "/busy"));
  }

  /** All DataNodes are down. */
  static void corruptFiles() throws Exception {
    var files = fs.listCorruptFileBlocks(new Path("/shared"));
    Checks.equal("/shared/table", files.next().toUri().getPath());
    Checks.equal(false, files.hasNext());
  }
}

// Runs the FsShell commands in a script and a series of FileSystem calls, and records their results:
// Transcript SCRIPT OUTPUT. The output on HDFS is the expected output on boomfs.

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.security.PrivilegedExceptionAction;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.stream.Collectors;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.XAttrSetFlag;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.client.HdfsDataOutputStream;
import org.apache.hadoop.hdfs.client.HdfsDataOutputStream.SyncFlag;
import org.apache.hadoop.ipc.RemoteException;
import org.apache.hadoop.security.UserGroupInformation;

public class Transcript {
  static final int MIB = 1 << 20;
  static final Configuration CONF = new Configuration();
  static final UserGroupInformation NOBODY = UserGroupInformation.createRemoteUser("nobody");
  static final byte[] DATA = new byte[3 * MIB + 123];
  static DistributedFileSystem fs;
  static PrintStream transcript;

  interface Action {
    void run() throws Exception;
  }

  public static void main(String[] args) throws Exception {
    transcript = new PrintStream(args[1], StandardCharsets.UTF_8);
    CONF.setLong("dfs.blocksize", MIB);
    new Random(1).nextBytes(DATA);
    Files.write(java.nio.file.Path.of("large"), DATA);
    Files.writeString(java.nio.file.Path.of("small"), "one\ntwo\n");
    for (String line : Files.readAllLines(java.nio.file.Path.of(args[0]))) {
      if (!line.isBlank() && !line.startsWith("#")) {
        shell(line);
      }
    }
    fs = (DistributedFileSystem) FileSystem.get(CONF);
    names();
    renames();
    writes();
    leases();
    attributes();
    otherUser();
    transcript.close();
    Runtime.getRuntime().halt(0);
  }

  /** A line that starts with "nobody" runs as that user. */
  static void shell(String line) throws Exception {
    ByteArrayOutputStream out = new ByteArrayOutputStream();
    ByteArrayOutputStream err = new ByteArrayOutputStream();
    PrintStream stdout = System.out;
    PrintStream stderr = System.err;
    System.setOut(new PrintStream(out, true, StandardCharsets.UTF_8));
    System.setErr(new PrintStream(err, true, StandardCharsets.UTF_8));
    String[] words = line.replaceFirst("^nobody ", "").split(" ");
    PrivilegedExceptionAction<Integer> run = () -> new FsShell(CONF).run(words);
    int code = (line.startsWith("nobody ") ? NOBODY : UserGroupInformation.getLoginUser()).doAs(run);
    System.setOut(stdout);
    System.setErr(stderr);
    String text = out.toString(StandardCharsets.UTF_8);
    // The server's wording differs. What FsShell itself says about a `path' must not.
    for (String error : err.toString(StandardCharsets.UTF_8).lines().toList()) {
      if (error.matches("[a-zA-Z]+: .*")) {
        text += error.replaceFirst("^(\\w+: )(?!`[^']*': [A-Z][a-z /]*$).*", "$1(message)") + "\n";
      }
    }
    text = text.replaceAll("20[2-9]\\d-\\d\\d-\\d\\d \\d\\d:\\d\\d", "DATE");
    text = text.replaceAll("hdfs://[^/]*|Waiting for .*\n", "");
    transcript.print("$ " + line + "\n" + text + (code == 0 ? "" : "exit " + code + "\n"));
  }

  static void show(String what, Callable<Object> call) {
    Object result;
    try {
      result = call.call();
    } catch (RemoteException e) {
      result = "remote " + e.getClassName();
    } catch (Exception e) {
      result = e.getClass().getName();
    }
    transcript.println(what + " -> " + result);
  }

  static void does(String what, Action action) {
    show(
        what,
        () -> {
          action.run();
          return "ok";
        });
  }

  static Path at(String name) {
    return new Path("/api/" + name);
  }

  static void put(String name, int length) throws Exception {
    try (FSDataOutputStream out = fs.create(at(name))) {
      out.write(DATA, 0, length);
    }
  }

  /** The length of a file, and whether it is a prefix of DATA. */
  static String read(String name) throws Exception {
    try (FSDataInputStream in = fs.open(at(name))) {
      byte[] bytes = in.readAllBytes();
      return bytes.length + " " + Arrays.equals(bytes, Arrays.copyOf(DATA, bytes.length));
    }
  }

  static String list(String name) throws Exception {
    return Arrays.stream(fs.listStatus(at(name)))
        .map(status -> status.getPath().getName())
        .collect(Collectors.joining(","));
  }

  static void names() throws Exception {
    put("file", 10);
    put("full/file", 10);
    FsPermission mode = new FsPermission((short) 0755);
    for (String name : new String[] {"file", "full", "file/below", "missing/below"}) {
      show("status " + name, () -> fs.getFileStatus(at(name)).getLen());
      show("list " + name, () -> list(name));
      show("open " + name, () -> read(name));
      does("append " + name, () -> fs.append(at(name)).close());
      show("truncate " + name, () -> fs.truncate(at(name), 10));
      show("setReplication " + name, () -> fs.setReplication(at(name), (short) 2));
      show("summary " + name, () -> fs.getContentSummary(at(name)).getLength());
      show("mkdir " + name, () -> fs.mkdir(at(name), mode));
      does(
          "createNonRecursive " + name,
          () -> fs.createNonRecursive(at(name), false, 512, (short) 3, MIB, null).close());
      does("create " + name, () -> fs.create(at(name), true).close());
      show("mkdirs " + name + "/a/b", () -> fs.mkdirs(at(name + "/a/b")));
    }
    show("delete full", () -> fs.delete(at("full"), false));
    show("delete file/below", () -> fs.delete(at("file/below"), true));
    show("delete none", () -> fs.delete(at("none"), true));
    show("delete /", () -> fs.delete(new Path("/"), true));
    does("long name", () -> put("n".repeat(256), 0));
  }

  @SuppressWarnings("deprecation")
  static void renames() throws Exception {
    String[][] pairs = {
      {"a", "new"}, {"a", "a"}, {"a", "b"}, {"a", "empty"}, {"a", "full"}, {"a", "none/new"},
      {"a", "b/new"}, {"none", "new"}, {"full", "b"}, {"full", "empty"}, {"empty", "full"},
      {"full", "full"}, {"full", "full/new"},
    };
    for (String[] pair : pairs) {
      for (Rename how : new Rename[] {null, Rename.NONE, Rename.OVERWRITE}) {
        fs.delete(at("r"), true);
        put("r/a", 0);
        put("r/b", 0);
        put("r/full/a", 0);
        fs.mkdirs(at("r/empty"));
        Path from = at("r/" + pair[0]);
        Path to = at("r/" + pair[1]);
        show(
            "rename " + pair[0] + " " + pair[1] + " " + how,
            () -> {
              if (how == null) {
                return fs.rename(from, to) + " " + list("r");
              }
              fs.rename(from, to, how);
              return list("r");
            });
      }
    }
  }

  static void writes() throws Exception {
    try (HdfsDataOutputStream out = (HdfsDataOutputStream) fs.create(at("log"))) {
      int written = 0;
      for (int end : new int[] {1, 511, 513, 70_000, MIB, MIB + 1, 2 * MIB + 5}) {
        out.write(DATA, written, end - written);
        written = end;
        if (end % 2 == 0) {
          out.hsync(EnumSet.of(SyncFlag.UPDATE_LENGTH));
        } else {
          out.hflush();
        }
        show("flushed", () -> read("log"));
      }
      show("rename while open", () -> fs.rename(at("log"), at("moved")));
      out.write(DATA, written, 100);
    }
    try (FSDataOutputStream out = fs.append(at("moved"))) {
      out.write(DATA, 2 * MIB + 105, 1000);
    }
    EnumSet<CreateFlag> newBlock = EnumSet.of(CreateFlag.APPEND, CreateFlag.NEW_BLOCK);
    try (FSDataOutputStream out = fs.append(at("moved"), newBlock, 512, null)) {
      out.write(DATA, 2 * MIB + 1105, DATA.length - 2 * MIB - 1105);
    }
    show("appended", () -> read("moved"));
    try (FSDataInputStream in = fs.open(at("moved"))) {
      for (int offset : new int[] {MIB - 7, 1, 3 * MIB + 23, 512}) {
        byte[] positioned = new byte[100];
        in.readFully(offset, positioned);
        in.seek(offset);
        byte[] expected = Arrays.copyOfRange(DATA, offset, offset + 100);
        boolean same = Arrays.equals(positioned, expected);
        show("read at " + offset, () -> same && Arrays.equals(in.readNBytes(100), expected));
      }
    }
    put("blocks", DATA.length);
    show(
        "locations",
        () ->
            Arrays.stream(fs.getFileBlockLocations(at("blocks"), MIB + 1, 2 * MIB))
                .map(block -> block.getOffset() + "+" + block.getLength())
                .toList());
    show("checksum of a prefix", () -> fs.getFileChecksum(at("blocks"), MIB + 1000));
    show("located listing", () -> fs.listFiles(at("blocks"), false).next().getBlockLocations().length);
    show("truncate to more", () -> fs.truncate(at("blocks"), 4 * MIB));
    show("truncate", () -> fs.truncate(at("blocks"), MIB) + " " + read("blocks"));
    try (FSDataOutputStream out = fs.create(at("rest"))) {
      out.write(DATA, MIB, 5000);
    }
    does("concat itself", () -> fs.concat(at("blocks"), new Path[] {at("blocks")}));
    does("concat elsewhere", () -> fs.concat(at("blocks"), new Path[] {at("full/file")}));
    does("concat missing", () -> fs.concat(at("blocks"), new Path[] {at("none")}));
    does("concat", () -> fs.concat(at("blocks"), new Path[] {at("rest")}));
    show("concatenated", () -> read("blocks") + " " + fs.exists(at("rest")));
  }

  static void leases() throws Exception {
    DistributedFileSystem other = (DistributedFileSystem) FileSystem.newInstance(CONF);
    FSDataOutputStream out = fs.create(at("open"));
    out.write(DATA, 0, 1000);
    out.hflush();
    show("isFileClosed", () -> other.isFileClosed(at("open")));
    does("append to open", () -> other.append(at("open")));
    does("create over open", () -> other.create(at("open"), false));
    show("truncate open", () -> other.truncate(at("open"), 1));
    for (int tries = 0; !other.recoverLease(at("open")) && tries < 20; tries++) {
      Thread.sleep(4000);
    }
    show("recovered", () -> other.isFileClosed(at("open")) + " " + read("open"));
    FSDataOutputStream deleted = fs.create(at("deleted"));
    other.delete(at("deleted"), false);
    does("close deleted", deleted::close);
  }

  static void attributes() throws Exception {
    Path file = at("file");
    byte[] value = {1, 2};
    does("replace missing xattr", () -> fs.setXAttr(file, "user.a", value, EnumSet.of(XAttrSetFlag.REPLACE)));
    does("create xattr", () -> fs.setXAttr(file, "user.a", value, EnumSet.of(XAttrSetFlag.CREATE)));
    does("create xattr again", () -> fs.setXAttr(file, "user.a", value, EnumSet.of(XAttrSetFlag.CREATE)));
    does("system xattr", () -> fs.setXAttr(file, "system.a", value));
    show("missing xattr", () -> fs.getXAttr(file, "user.b"));
    show("list xattrs", () -> fs.listXAttrs(file));
    does("default ACL on a file", () -> fs.setAcl(file, AclEntry.parseAclSpec("default:user::rwx", true)));
    does("incomplete ACL", () -> fs.setAcl(file, AclEntry.parseAclSpec("user:nobody:rwx", true)));
    fs.setTimes(file, 1234, 5678);
    fs.setTimes(file, -1, 9000);
    show("times", () -> fs.getFileStatus(file).getModificationTime() + " " + fs.getFileStatus(file).getAccessTime());
    fs.mkdirs(at("quota"));
    fs.setQuota(at("quota"), 2, 10 * MIB);
    show("quota", () -> fs.getContentSummary(at("quota")).getSpaceQuota());
    does("over space quota", () -> {
      try (FSDataOutputStream out = fs.create(at("quota/large"))) {
        out.write(DATA);
        out.write(DATA);
      }
    });
    does("over file quota", () -> put("quota/second", 0));
    does("quota on a file", () -> fs.setQuota(file, 2, 2));
    show("capacity", () -> fs.getStatus().getCapacity() >= fs.getStatus().getRemaining());
    show("datanodes", () -> fs.getDataNodeStats().length);
  }

  static void otherUser() throws Exception {
    FileSystem nobody = NOBODY.doAs((PrivilegedExceptionAction<FileSystem>) () -> FileSystem.get(CONF));
    put("private/file", 1);
    fs.setPermission(at("private"), new FsPermission((short) 0700));
    does("nobody access r", () -> nobody.access(at("file"), FsAction.READ));
    does("nobody access w", () -> nobody.access(at("file"), FsAction.WRITE));
    show("nobody status", () -> nobody.getFileStatus(at("private/file")));
    show("nobody list", () -> nobody.listStatus(at("private")));
    show("nobody summary", () -> nobody.getContentSummary(at("private")));
    show("nobody mkdirs existing", () -> nobody.mkdirs(at("full")));
    show("nobody delete missing", () -> nobody.delete(at("none"), false));
    show("nobody delete", () -> nobody.delete(at("file"), false));
    show("nobody rename", () -> nobody.rename(at("file"), at("taken")));
    does("nobody append", () -> nobody.append(at("file")));
    does("nobody setOwner", () -> nobody.setOwner(at("file"), "nobody", null));
  }
}

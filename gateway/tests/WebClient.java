// Copies the files in /java through webhdfs://, and compares its answers with those of hdfs://:
// WebClient URL.

import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.AclEntry;

public class WebClient {
  static final int MIB = 1 << 20;

  interface Question {
    Object ask(FileSystem fs, Path path) throws Exception;
  }

  static String describe(FileStatus s) {
    return List.of(s.getPath().toUri().getPath(), s.getLen(), s.getOwner(), s.getGroup(),
        s.getPermission(), s.getModificationTime(), s.getReplication(), s.getBlockSize(),
        s.isDirectory(), s.hasAcl()).toString();
  }

  public static void main(String[] args) throws Exception {
    Configuration conf = new Configuration();
    FileSystem rpc = FileSystem.get(conf);
    FileSystem web = FileSystem.get(URI.create(args[0]), conf);
    for (FileStatus file : web.listStatus(new Path("/java"))) {
      String name = file.getPath().getName();
      Checks.put(web, "/java/copies/new", Checks.cat(web, "/java/" + name));
      Path copy = new Path("/java/copies/" + name);
      Checks.equal(true, web.rename(new Path("/java/copies/new"), copy));
      try (var out = web.append(copy)) {
        out.write(" appended".getBytes(StandardCharsets.UTF_8));
      }
    }
    Checks.fails("FileAlreadyExists", () -> web.create(new Path("/java/c++"), false).close());

    List<Question> questions = List.of(
        (fs, path) -> describe(fs.getFileStatus(path)),
        (fs, path) -> Arrays.stream(fs.listStatus(path.getParent())).map(WebClient::describe).toList(),
        (fs, path) -> describe(fs.listStatusIterator(path.getParent()).next()),
        (fs, path) -> fs.getFileChecksum(path),
        (fs, path) -> fs.getContentSummary(path.getParent()).toString(),
        (fs, path) -> fs.getQuotaUsage(path.getParent()).toString(),
        (fs, path) -> fs.getAclStatus(path),
        (fs, path) -> fs.listXAttrs(path) + Arrays.toString(fs.getXAttr(path, "user.k")),
        (fs, path) -> fs.getStoragePolicy(path).getName(),
        (fs, path) -> fs.getFileBlockLocations(path, 0, 9 * MIB).length,
        (fs, path) -> fs.getServerDefaults(path).getBlockSize());
    for (int size : new int[] {0, 5, MIB, 2 * MIB + 1, 4 * MIB + 1}) {
      byte[] data = new byte[size];
      new Random(size).nextBytes(data);
      Path path = new Path("/sizes/" + size);
      try (var out = web.create(path, false, 4096, (short) 2, MIB)) {
        out.write(data);
      }
      web.modifyAclEntries(path, AclEntry.parseAclSpec("user:nobody:r-x", true));
      web.setXAttr(path, "user.k", new byte[] {0, -1});
      web.setStoragePolicy(path.getParent(), "COLD");
      for (Question question : questions) {
        Checks.equal(question.ask(rpc, path), question.ask(web, path));
      }
      try (var in = web.open(path)) {
        in.seek(size / 2);
        Checks.equal(true, Arrays.equals(Arrays.copyOfRange(data, size / 2, size), in.readAllBytes()));
      }
    }
    Runtime.getRuntime().halt(0);
  }
}

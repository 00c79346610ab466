// Calls that HDFS 2.7.3 lacks, so that the transcript cannot cover them. It runs as a superuser.

import java.security.PrivilegedExceptionAction;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.TreeSet;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.HdfsFileStatus;
import org.apache.hadoop.hdfs.protocol.OpenFilesIterator.OpenFilesType;
import org.apache.hadoop.security.UserGroupInformation;

public class Calls {
  static DistributedFileSystem fs;

  static int policy(String path) throws Exception {
    return ((HdfsFileStatus) fs.getFileStatus(new Path(path))).getStoragePolicy();
  }

  static void storagePolicies() throws Exception {
    fs.createFile(new Path("/cold")).storagePolicyName("COLD").build().close();
    Checks.equal(2, policy("/cold"));
    Checks.fails("block policy", () -> fs.createFile(new Path("/odd")).storagePolicyName("ODD").build());
    Checks.equal(false, fs.exists(new Path("/odd")));
    Checks.put(fs, "/fast/below/f", "text");
    Checks.equal(0, policy("/fast/below/f"));
    fs.setStoragePolicy(new Path("/fast"), "ALL_SSD");
    Checks.equal(12, policy("/fast/below/f"));
    var listed = (HdfsFileStatus) fs.listStatus(new Path("/fast/below"))[0];
    Checks.equal((byte) 12, listed.getStoragePolicy());
    Checks.put(fs, "/fast/below/g", "text");
    var block = fs.getFileBlockLocations(new Path("/fast/below/g"), 0, 1)[0];
    var types = List.of(block.getStorageTypes()).stream().map(Object::toString).sorted();
    Checks.equal(List.of("DISK", "DISK", "SSD"), types.toList());
  }

  static void batchedListings() throws Exception {
    for (int n = 0; n < 1010; n++) {
      fs.mkdirs(new Path("/many/" + n));
    }
    var paths = List.of("/fast", "/none", "/many", "/cold", "/many/0").stream().map(Path::new).toList();
    var counts = new ArrayList<String>();
    for (var listings = fs.batchedListStatusIterator(paths); listings.hasNext(); ) {
      var listing = listings.next();
      if (listing.getListedPath().equals(paths.get(1))) {
        Checks.fails("FileNotFoundException", listing::get);
      } else {
        counts.add(listing.getListedPath() + " " + listing.get().size());
      }
    }
    Checks.equal(List.of("/fast 1", "/many 1000", "/many 10", "/cold 1", "/many/0 0"), counts);
  }

  static void openFiles() throws Exception {
    try (var a = fs.create(new Path("/open/a")); var b = fs.create(new Path("/opened"))) {
      a.write(1);
      b.write(1);
      var found = new ArrayList<String>();
      var files = fs.listOpenFiles(EnumSet.of(OpenFilesType.ALL_OPEN_FILES), "/open");
      while (files.hasNext()) {
        var file = files.next();
        found.add(file.getFilePath() + " " + file.getClientName());
      }
      Checks.equal(List.of("/open/a " + fs.getClient().getClientName()), found);
      var blocking = EnumSet.of(OpenFilesType.BLOCKING_DECOMMISSION);
      Checks.equal(false, fs.listOpenFiles(blocking, "/").hasNext());
    }
    Checks.equal(false, fs.listOpenFiles(EnumSet.of(OpenFilesType.ALL_OPEN_FILES), "/").hasNext());
  }

  @SuppressWarnings("deprecation")
  static void trash(Configuration conf, FileSystem web) throws Exception {
    Checks.put(fs, "/shared/tree/locked/f", "text");
    fs.setPermission(new Path("/shared"), new FsPermission("777"));
    fs.setOwner(new Path("/shared/tree"), "daemon", null);
    PrivilegedExceptionAction<Void> remove = () -> {
      var own = (DistributedFileSystem) FileSystem.newInstance(conf);
      var from = new Path("/shared/tree");
      Checks.fails("Permission denied", () -> own.rename(from, new Path("/shared/x"), Rename.TO_TRASH));
      own.rename(from, new Path("/shared/x"), Rename.NONE);
      return null;
    };
    UserGroupInformation.createRemoteUser("daemon").doAs(remove);
    for (var user : List.of("root/.Trash", "daemon/.Trash", "bin")) {
      fs.mkdirs(new Path("/user/" + user));
    }
    for (boolean all : List.of(false, true)) {
      var roots = web.getTrashRoots(all).stream().map(root -> root.getPath().toUri().getPath());
      var own = "/user/root/.Trash";
      Checks.equal(all ? List.of("/user/daemon/.Trash", own) : List.of(own), roots.toList());
    }
  }

  static void snapshots(FileSystem web) throws Exception {
    var dir = new Path("/kept");
    for (var name : List.of("gone/a", "gone/b", "moved", "still/deleted")) {
      Checks.put(fs, "/kept/" + name, "12345");
    }
    var still = fs.getFileStatus(new Path("/kept/still"));
    fs.allowSnapshot(dir);
    fs.createSnapshot(dir, "a");
    fs.delete(new Path("/kept/gone"), true);
    fs.delete(new Path("/kept/still/deleted"), false);
    fs.setTimes(still.getPath(), still.getModificationTime(), -1);
    fs.rename(new Path("/kept/moved"), new Path("/kept/renamed"));
    Checks.put(fs, "/kept/new", "1");
    fs.createSnapshot(dir, "b");
    for (var client : List.of(fs, web)) {
      var summary = client.getContentSummary(dir);
      Checks.equal(
          List.of(21L, 5L, 3L, 15L, 3L, 1L),
          List.of(summary.getLength(), summary.getFileCount(), summary.getDirectoryCount(),
              summary.getSnapshotLength(), summary.getSnapshotFileCount(), summary.getSnapshotDirectoryCount()));
      Checks.equal(4L, client.getQuotaUsage(dir).getFileAndDirectoryCount());
    }
    Checks.equal(true, fs.snapshotDiffReportListingRemoteIterator(dir, "a", "b").next().getIsFromEarlier());
    var expected = List.of(
        "[+ ./new, - ./gone, - ./still/deleted, M ., M ./still, R ./moved -> ./renamed]",
        "[+ ./gone, + ./still/deleted, - ./new, M ., M ./still, R ./renamed -> ./moved]");
    for (int first = 0; first < 2; first++) {
      var entries = new TreeSet<String>();
      var names = List.of("a", "b");
      fs.getSnapshotDiffReport(dir, names.get(first), names.get(1 - first)).getDiffList()
          .forEach(entry -> entries.add(entry.toString().replace('\t', ' ')));
      Checks.equal(expected.get(first), entries.toString());
    }
  }

  public static void main(String[] args) throws Exception {
    var conf = new Configuration();
    fs = (DistributedFileSystem) FileSystem.get(conf);
    var web = FileSystem.get(java.net.URI.create("webhdfs://" + args[0]), conf);
    storagePolicies();
    batchedListings();
    openFiles();
    trash(conf, web);
    snapshots(web);
    System.out.println("done");
    System.exit(0);
  }
}

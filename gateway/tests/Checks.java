// Assertions for the Java programs of the tests.

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Objects;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

final class Checks {
  interface Action {
    void run() throws Exception;
  }

  private Checks() {}

  static void equal(Object expected, Object actual) {
    if (!Objects.equals(expected, actual)) {
      throw new AssertionError("expected " + expected + ", got " + actual);
    }
  }

  /** The class or the message of the exception must contain the text. */
  static void fails(String text, Action action) {
    try {
      action.run();
    } catch (Exception e) {
      if (e.toString().contains(text)) {
        return;
      }
      throw new AssertionError("expected " + text, e);
    }
    throw new AssertionError("no " + text);
  }

  static void put(FileSystem fs, String path, String text) throws IOException {
    try (var out = fs.create(new Path(path))) {
      out.write(text.getBytes(StandardCharsets.UTF_8));
    }
  }

  static String cat(FileSystem fs, String path) throws IOException {
    try (var in = fs.open(new Path(path))) {
      return new String(in.readAllBytes(), StandardCharsets.UTF_8);
    }
  }
}

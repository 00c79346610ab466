// Hadoop 3.5.0's shaded client parses the Content-Type of a WebHDFS response with JAX-RS, but its
// jars contain no implementation of JAX-RS. This class supplies the one method that it calls.

import org.apache.hadoop.shaded.javax.ws.rs.core.Application;
import org.apache.hadoop.shaded.javax.ws.rs.core.Link;
import org.apache.hadoop.shaded.javax.ws.rs.core.MediaType;
import org.apache.hadoop.shaded.javax.ws.rs.core.Response;
import org.apache.hadoop.shaded.javax.ws.rs.core.UriBuilder;
import org.apache.hadoop.shaded.javax.ws.rs.core.Variant;
import org.apache.hadoop.shaded.javax.ws.rs.ext.RuntimeDelegate;

public class MediaTypes extends RuntimeDelegate {
  @Override
  public <T> HeaderDelegate<T> createHeaderDelegate(Class<T> type) {
    return new HeaderDelegate<T>() {
      @Override
      public T fromString(String header) {
        String[] parts = header.split("[/;]");
        return type.cast(new MediaType(parts[0].trim(), parts[1].trim()));
      }

      @Override
      public String toString(T value) {
        MediaType media = (MediaType) value;
        return media.getType() + "/" + media.getSubtype();
      }
    };
  }

  @Override
  public UriBuilder createUriBuilder() {
    throw new UnsupportedOperationException();
  }

  @Override
  public Response.ResponseBuilder createResponseBuilder() {
    throw new UnsupportedOperationException();
  }

  @Override
  public Variant.VariantListBuilder createVariantListBuilder() {
    throw new UnsupportedOperationException();
  }

  @Override
  public <T> T createEndpoint(Application application, Class<T> type) {
    throw new UnsupportedOperationException();
  }

  @Override
  public Link.Builder createLinkBuilder() {
    throw new UnsupportedOperationException();
  }
}

// Collects the settings of a client.

package pyralog;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.URI;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import pyralog.PyralogException.Kind;

/** The addresses, the login and the timeouts of a {@link Client}. */
public final class ClientBuilder {
  final List<URI> urls;
  String authorization;
  SSLContext tls;
  Duration timeout = Duration.ofSeconds(60);
  Duration heartbeatTimeout = Duration.ofSeconds(15);

  ClientBuilder(List<String> urls) {
    if (urls.isEmpty() || !urls.stream().allMatch(url -> url.matches("wss?://[^@#\\s]+"))) {
      throw new PyralogException(
          Kind.INVALID, "expected addresses of the form ws://HOST:PORT/rpc or wss://HOST:PORT/rpc");
    }
    this.urls = urls.stream().map(URI::create).toList();
  }

  /** Logs in with a password. */
  public ClientBuilder login(String user, String password) {
    authorization =
        "Basic " + Base64.getEncoder().encodeToString((user + ":" + password).getBytes(UTF_8));
    return this;
  }

  /** Logs in with a token. */
  public ClientBuilder token(String token) {
    authorization = "Bearer " + token;
    return this;
  }

  /** Trusts only these certificate authorities in PEM format, instead of those of the JVM. */
  public ClientBuilder ca(String pem) {
    try {
      KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
      store.load(null, null);
      var input = new ByteArrayInputStream(pem.getBytes(UTF_8));
      for (Certificate authority :
          CertificateFactory.getInstance("X.509").generateCertificates(input)) {
        store.setCertificateEntry("ca-" + store.size(), authority);
      }
      var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
      trust.init(store);
      tls = SSLContext.getInstance("TLS");
      tls.init(null, trust.getTrustManagers(), null);
      return this;
    } catch (GeneralSecurityException | IOException error) {
      throw new PyralogException(Kind.INVALID, "invalid certificate authority", error);
    }
  }

  /**
   * Limits the wait for one response, and the time in which retries start. The default is 60
   * seconds.
   */
  public ClientBuilder timeout(Duration limit) {
    timeout = positive(limit);
    return this;
  }

  /**
   * Sets the time after which a server that responds to no ping counts as failed. The default is 15
   * seconds.
   */
  public ClientBuilder heartbeatTimeout(Duration limit) {
    heartbeatTimeout = positive(limit);
    return this;
  }

  /** Tries each address once, in order. */
  public Client connect() {
    var transport = new Transport(this);
    try {
      transport.connect();
    } catch (PyralogException error) {
      transport.close();
      throw error;
    }
    return new Client(transport);
  }

  private static Duration positive(Duration limit) {
    if (limit.toMillis() <= 0) {
      throw new PyralogException(Kind.INVALID, "a timeout must be at least 1 ms");
    }
    return limit;
  }
}

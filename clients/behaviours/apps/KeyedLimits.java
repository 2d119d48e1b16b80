import io.github.spillgate.Spillgate;
import io.github.spillgate.SpillgateBuilder;
import io.github.spillgate.SpillgateFilter;
import io.github.spillgate.Unavailable;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.ServletContext;
import jakarta.servlet.ServletContextEvent;
import jakarta.servlet.ServletContextListener;
import jakarta.servlet.http.HttpServletRequest;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.EnumSet;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** The filters of an application with the jar. packages.py says what it does. */
public class KeyedLimits implements ServletContextListener {
    private final Spillgate client = client();

    @Override
    public void contextInitialized(ServletContextEvent event) {
        ServletContext context = event.getServletContext();
        var dispatches = EnumSet.allOf(DispatcherType.class);

        context.addFilter("daily", new SpillgateFilter(client, "daily", request -> "all"))
                .addMappingForUrlPatterns(dispatches, false, "/stacked");
        context.addFilter("api", new SpillgateFilter(client, "api", KeyedLimits::keyOf))
                .addMappingForUrlPatterns(dispatches, false, "/*");
    }

    @Override
    public void contextDestroyed(ServletContextEvent event) {
        client.close();
    }

    private static String keyOf(HttpServletRequest request) {
        return request.getRequestURI().equals("/health") ? SpillgateFilter.SKIP : request.getParameter("key");
    }

    private static Spillgate client() {
        SpillgateBuilder options = Spillgate.builder();

        String timeout = System.getenv("SPILLGATE_TIMEOUT");
        if (timeout != null) {
            options.timeout(Duration.ofMillis(Long.parseLong(timeout)));
        }
        if ("deny".equals(System.getenv("SPILLGATE_UNAVAILABLE"))) {
            options.unavailable(Unavailable.DENY);
        }

        Path authority = Path.of("ca.pem");
        if (Files.exists(authority)) {
            options.tls(trusting(authority));
        }
        return options.build();
    }

    private static SSLContext trusting(Path authority) {
        try (var file = Files.newInputStream(authority)) {
            var store = KeyStore.getInstance(KeyStore.getDefaultType());
            store.load(null, null);
            store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(file));

            var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(store);

            var tls = SSLContext.getInstance("TLS");
            tls.init(null, trust.getTrustManagers(), null);
            return tls;
        } catch (IOException | GeneralSecurityException error) {
            throw new IllegalStateException(error);
        }
    }
}

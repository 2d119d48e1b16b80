import jakarta.servlet.ServletContextEvent;
import org.apache.catalina.filters.RemoteIpFilter;

/** The example on the page for Java, which takes a client's address from the test as from a proxy. */
public class BehindProxy extends RateLimits {
    @Override
    public void contextInitialized(ServletContextEvent event) {
        event.getServletContext().addFilter("proxy", new RemoteIpFilter()).addMappingForUrlPatterns(null, false, "/*");
        super.contextInitialized(event);
    }
}

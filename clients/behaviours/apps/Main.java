import jakarta.servlet.http.*;
import java.io.IOException;
import org.apache.catalina.startup.Tomcat;

/** A Tomcat with the listener of docs/integrations/java.md. */
public class Main extends HttpServlet {
    @Override
    protected void doGet(HttpServletRequest request, HttpServletResponse response) throws IOException {
        if (request.getRequestURI().equals("/refused")) {
            response.setStatus(429);
            response.setHeader("RateLimit", "\"login\";a=0");
        }
        if (request.getRequestURI().equals("/login")) response.setStatus(401);
        response.getWriter().println("Hello");
    }

    public static void main(String[] args) throws Exception {
        var tomcat = new Tomcat();
        tomcat.setPort(8080);
        tomcat.getConnector().setProperty("address", "127.0.0.1");
        var context = tomcat.addContext("", null);
        context.addApplicationListener("RateLimits");
        Tomcat.addServlet(context, "hello", new Main()).addMapping("/");
        tomcat.start();
        tomcat.getServer().await();
    }
}

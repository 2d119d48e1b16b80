import jakarta.servlet.DispatcherType;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import org.apache.catalina.startup.Tomcat;

/** A Tomcat. Its arguments are its port, and the listener that adds the filters. */
public class Main extends HttpServlet {
    @Override
    protected void doGet(HttpServletRequest request, HttpServletResponse response)
            throws IOException, ServletException {
        // Each request passes the filters twice, and must count once.
        if (request.getDispatcherType() == DispatcherType.REQUEST) {
            request.getRequestDispatcher(request.getRequestURI()).forward(request, response);
            return;
        }

        if (request.getRequestURI().equals("/refused")) {
            response.setStatus(429);
            response.setHeader("RateLimit", "\"login\";a=0");
        }
        if (request.getRequestURI().equals("/login")) {
            response.setStatus(401);
        }
        response.getWriter().println("Hello");
    }

    public static void main(String[] args) throws Exception {
        var tomcat = new Tomcat();
        tomcat.setPort(Integer.parseInt(args[0]));
        tomcat.getConnector().setProperty("address", "127.0.0.1");

        var context = tomcat.addContext("", null);
        context.addApplicationListener(args[1]);
        Tomcat.addServlet(context, "hello", new Main()).addMapping("/");

        tomcat.start();
        tomcat.getServer().await();
    }
}

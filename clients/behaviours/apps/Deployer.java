import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.nio.file.Path;
import org.apache.catalina.Context;
import org.apache.catalina.startup.Tomcat;

/** A Tomcat with the web application in the folder `web`. Its argument is its port. /manager/redeploy reloads it. */
public class Deployer extends HttpServlet {
    private final Context application;

    Deployer(Context application) {
        this.application = application;
    }

    @Override
    protected void doGet(HttpServletRequest request, HttpServletResponse response) {
        application.reload();
    }

    public static void main(String[] args) throws Exception {
        var tomcat = new Tomcat();
        tomcat.setPort(Integer.parseInt(args[0]));
        tomcat.getConnector().setProperty("address", "127.0.0.1");
        tomcat.setAddDefaultWebXmlToWebapp(false);

        Context application = tomcat.addWebapp("", Path.of("web").toAbsolutePath().toString());
        Context manager = tomcat.addContext("/manager", null);
        Tomcat.addServlet(manager, "deployer", new Deployer(application)).addMapping("/redeploy");

        tomcat.start();
        tomcat.getServer().await();
    }
}

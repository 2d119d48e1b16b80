"""The applications with the jar, in Tomcat. packages.py describes them."""

from application import INSTALLED, Integration, files_on_page

CLASS_PATH = f".:{INSTALLED}/java/classes:{INSTALLED}/java/lib/*"
# without the optimizing compiler, a short run takes half the time
QUICK = "-XX:TieredStopAtLevel=1"
TOMCAT = ["java", QUICK, "-cp", CLASS_PATH, "Main", "8080"]

MIDDLEWARE = Integration("Java", "packages", [[*TOMCAT, "KeyedLimits"]])

BUILD = ("javac", f"-J{QUICK}", "-cp", CLASS_PATH, "RateLimits.java")
EXAMPLE = Integration("Java", "packages", [[*TOMCAT, "RateLimits"]], files_on_page("java"), build=BUILD)

# The page's listener and Login.java as a web application. Only its own class loader has the jar.
LIBRARIES = f"{INSTALLED}/java/lib"
PACK = f"""mkdir -p web/WEB-INF/lib web/WEB-INF/classes
cp {LIBRARIES}/spillgate-* {LIBRARIES}/jackson-* web/WEB-INF/lib
cp {INSTALLED}/java/classes/Login* web/WEB-INF/classes
javac -J{QUICK} -cp '{CLASS_PATH}' -d web/WEB-INF/classes RateLimits.java"""
CONTAINER = f"{INSTALLED}/java/classes:{LIBRARIES}/tomcat10-embed-core.jar:{LIBRARIES}/jakarta-annotation-api.jar"
# Tomcat needs these to look for leaks
OPENED = ("java.base/java.lang", "java.base/java.io", "java.base/java.util.concurrent", "java.rmi/sun.rmi.transport")
DEPLOYER = [
    "java",
    QUICK,
    *(f"--add-opens={name}=ALL-UNNAMED" for name in OPENED),
    "-cp",
    CONTAINER,
    "Deployer",
    "8080",
]
DEPLOYED = Integration("Java", "packages", [DEPLOYER], files_on_page("java"), build=("sh", "-ec", PACK))

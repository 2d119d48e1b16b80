"""The applications with the jar, in Tomcat. packages.py describes them."""

from application import INSTALLED, Integration, files_on_page

CLASS_PATH = f".:{INSTALLED}/java/classes:{INSTALLED}/java/lib/*"
# without the optimizing compiler, a short run takes half the time
QUICK = "-XX:TieredStopAtLevel=1"
TOMCAT = ["java", QUICK, "-cp", CLASS_PATH, "Main", "8080"]

MIDDLEWARE = Integration("Java", "packages", [[*TOMCAT, "KeyedLimits"]])

BUILD = ("javac", f"-J{QUICK}", "-cp", CLASS_PATH, "RateLimits.java")
EXAMPLE = Integration("Java", "packages", [[*TOMCAT, "RateLimits"]], files_on_page("java"), build=BUILD)

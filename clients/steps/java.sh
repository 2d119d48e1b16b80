# The steps of clients/test for Java.

# Runs Maven with the system's libraries and plugins, so that it needs no registry.
system_maven() {
    local system=/usr/share/maven-repo plugins=org/apache/maven/plugins versions=() pair
    for pair in jackson=com/fasterxml/jackson/core/jackson-databind servlet=jakarta/servlet/jakarta.servlet-api \
        junit=org/junit/jupiter/junit-jupiter compiler=$plugins/maven-compiler-plugin jar=$plugins/maven-jar-plugin \
        resources=$plugins/maven-resources-plugin surefire=$plugins/maven-surefire-plugin; do
        versions+=("-D${pair%=*}.version=$(ls "$system/${pair#*=}" | sort --version-sort | tail -n 1)")
    done

    cat >"$installed/maven.xml" <<END
<settings>
  <localRepository>$installed/maven</localRepository>
  <mirrors><mirror><id>system</id><mirrorOf>*</mirrorOf><url>file://$system</url></mirror></mirrors>
</settings>
END
    MAVEN_OPTS=-XX:TieredStopAtLevel=1 timeout 300 mvn --batch-mode --quiet --settings "$installed/maven.xml" "${versions[@]}" "$@"
}

install_java() {
    bash ../tests/setup/packages
    copy java
    cd "$work/java"
    rm -rf target
    system_maven package -Dmaven.test.skip

    mkdir -p "$APPLICATIONS/java/lib"
    cp "target/spillgate-$version.jar" "$APPLICATIONS/java/lib"
    cd "$APPLICATIONS/java"
    cp /usr/share/java/{tomcat10-embed-core,jakarta-annotation-api,jackson-{databind,core,annotations}}.jar lib
    javac -J-XX:TieredStopAtLevel=1 -cp 'lib/*' -d classes "$clients"/behaviours/apps/*.java

    jar --extract --file "lib/spillgate-$version.jar" META-INF
    check_licences META-INF
}

test_java() {
    ensure java
    step "java: lints"
    checkstyle -c java/checkstyle.xml java/src behaviours/apps/{,proxied/}*.java
    step "java: the package"
    cd "$work/java"
    system_maven test -DargLine=-XX:TieredStopAtLevel=1
}

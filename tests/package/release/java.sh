# The jar runs on Java 21. No JVM for musl is available, so a C program calls that library. See ./run.
# shellcheck shell=bash disable=SC2154

jar=pawl-$pawl_version.jar

install_artifact() {
    add_libc
    if [ "$libc" = gnu ]; then
        add_packages openjdk-21-jre-headless libgcc-s1 libstdc++6 zlib1g
        javac --release 17 -cp "$dist/$jar" -d "$root" bindings/java/Smoke.java
        return
    fi

    local jdk
    jdk=$(dirname "$(realpath "$(command -v javac)")")/..
    env -C "$root" jar -xf "$dist/$jar" "pawl/libpawl-$target.so"
    javac -h "$work/jni" -d "$work/jni" -cp "$dist/$jar" bindings/java/src/main/java/pawl/Native.java
    "build-release/$target/bin/cc" -dynamic -I"$jdk"/include{,/linux} -I"$work/jni" \
        bindings/java/smoke.c -o "$root/smoke"
}

smoke() {
    if [ "$libc" = gnu ]; then
        in_root "/$(cd "$root" && echo usr/lib/jvm/java-21-*/bin/java)" -Xint -XX:+UseSerialGC \
            -cp "/:/dist/$jar" Smoke "$@"
    else
        in_root /smoke "/pawl/libpawl-$target.so" "$@"
    fi
}

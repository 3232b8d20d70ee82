"""Installs Java libraries from Maven Central below the build directory, and compiles programs against them."""
import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from installers import DIRECTORY, run
from processes import Trouble

PROGRAMS = {"javac": "default-jdk-headless", "mvn": "maven"}
COPY_GOAL = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"
DEPENDENCY = "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
PROJECT = """<project><modelVersion>4.0.0</modelVersion>{parent}
<groupId>moim</groupId><artifactId>bench</artifactId><version>1</version>
<dependencies>{dependencies}</dependencies></project>
"""
PARENT = "<parent><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version><relativePath/></parent>"


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def provide_jars(name: str, artifacts: list[str], parent: str | None = None) -> list[str]:
    """Returns the jars of the artifacts and of their dependencies. An artifact is `group:name:version`.

    `parent` is a project that sets the versions of indirect dependencies.
    """
    project = PROJECT.format(parent=PARENT.format(*parent.split(":")) if parent else "",
                             dependencies="".join(DEPENDENCY.format(*artifact.split(":")) for artifact in artifacts))
    home = Path(DIRECTORY, f"{name}-{digest(project)}").absolute()
    if not (home / "installed").exists():
        home.mkdir(parents=True, exist_ok=True)
        (home / "pom.xml").write_text(project)
        run(["mvn", "--batch-mode", "--log-file", str(home / "maven.log"), "--file", str(home / "pom.xml"), COPY_GOAL,
             "-DincludeScope=runtime", f"-DoutputDirectory={home / 'lib'}"])
        (home / "installed").touch()
    return sorted(str(jar) for jar in (home / "lib").glob("*.jar"))


def compile_sources(sources: list[Path], jars: list[str]) -> str:
    """Returns the class path of the compiled program. A warning of the compiler is an error."""
    classes = os.path.join(DIRECTORY, f"classes-{digest(''.join([*jars, *map(Path.read_text, sources)]))}")
    if not os.path.exists(classes):
        partial = f"{classes}.partial"
        shutil.rmtree(partial, ignore_errors=True)
        # The two excluded kinds of warning are about the libraries.
        command = ["javac", "-Xlint:all,-classfile,-path", "-Werror", "-proc:none", "-d", partial, *map(str, sources)]
        if subprocess.run(command, env={**os.environ, "CLASSPATH": os.pathsep.join(jars)}, check=False).returncode:
            raise Trouble(f"{' '.join(command)} failed")
        os.rename(partial, classes)
    return os.pathsep.join([classes, *jars])

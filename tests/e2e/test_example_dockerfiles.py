"""Tests building each Dockerfile of the manual's page on other languages, with Debian packages as base images."""

import re

import pytest

from tests.e2e.built_sites import load_image, open_built_site, request, run
from tests.hivemind.manual.parts import read_part
from tests.support.apt_images import make_debian_image
from tests.support.stack_site import write_files

PAGE = read_part("other-languages")
EXAMPLES = dict(re.findall(r"^## (\w+)\n(?:(?!^## ).)*?^```dockerfile\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE))
GO_SERVER = """package main
import ("net/http"; "os")
func main() { http.ListenAndServe(":"+os.Getenv("PORT"), http.FileServer(http.Dir("static"))) }
"""
JAVA_SERVER = """public class Main {
  public static void main(String[] arguments) throws Exception {
    var address = new java.net.InetSocketAddress(Integer.getInteger("server.port"));
    var server = com.sun.net.httpserver.HttpServer.create(address, 0);
    server.createContext("/", it -> {
      it.sendResponseHeaders(200, 5);
      it.getResponseBody().write("Hello".getBytes());
      it.close();
    });
    server.start();
  }
}"""
POM = """<project>
  <modelVersion>4.0.0</modelVersion><groupId>test</groupId><artifactId>shop</artifactId><version>1</version>
  <properties><maven.compiler.release>21</maven.compiler.release></properties>
  <build><plugins><plugin><artifactId>maven-jar-plugin</artifactId>
    <configuration><archive><manifest><mainClass>Main</mainClass></manifest></archive></configuration>
  </plugin></plugins></build>
</project>"""
MAVEN = ["maven", "default-jdk-headless", "libsurefire-java"]
MAVEN += [f"libmaven-{name}-plugin-java" for name in ("compiler", "jar", "resources")]
PROJECTS = {
    "Go": (
        ["golang-go", "ca-certificates"],
        {
            "go.mod": "module shop\ngo 1.20",
            "cmd/web/main.go": GO_SERVER,
            "a/a.go": "package a",
            "static/index.html": "Hello",
        },
    ),
    "Ruby": (
        ["puma", "ruby-rack", "bundler"],
        {"Gemfile": "gem 'puma'\ngem 'rack'", "Gemfile.lock": "", "config.ru": "run ->(env) { [200, {}, ['Hello']] }"},
    ),
    "Java": (
        MAVEN,
        {
            "pom.xml": POM,
            "src/main/java/Main.java": JAVA_SERVER,
            "target/old.jar": "",
            ".mvn/maven.config": "--offline\n-Dmaven.repo.local=/usr/share/maven-repo",
        },
    ),
}


def test_every_example_has_a_project():
    assert (EXAMPLES.keys(), PAGE.count("```dockerfile")) == (PROJECTS.keys(), len(PROJECTS))


@pytest.mark.soak
@pytest.mark.lab
@pytest.mark.needs("nginx", "debootstrap")
@pytest.mark.parametrize("language", PROJECTS)
def test_an_example_serves_on_the_port_that_it_is_given(tmp_path, monkeypatch, language):
    (packages, files), name = PROJECTS[language], language.lower()
    dockerfile = re.sub(
        r"(?m)^FROM (\S+)",
        lambda it: f"FROM {'debian' if it[1].startswith('debian') else name}:local",
        EXAMPLES[language],
    )
    write_files(tmp_path / name, files | {"Dockerfile": dockerfile, "Procfile": "release: true", ".env": "PORT=8080"})
    monkeypatch.chdir(tmp_path / name)
    (tmp_path / "site").mkdir()
    with open_built_site(tmp_path / "site") as site:
        for image, installed in ((f"{name}:local", packages), ("debian:local", ())):
            load_image(site, make_debian_image(image, installed=installed))
        assert ("the image has .env" in " ".join(run(site, "stack", "deploy").split())) == (language != "Java")
        assert request(site, name).text == "Hello"

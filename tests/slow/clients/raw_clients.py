"""OpenTofu, Gradle, Bazel and nix with the settings of api/guides/recipes.md; see
raw_clients.sh."""

import concurrent.futures
import random
import unittest
import zipfile

from recipes import RecipeCase

# Waits for the file "go", and so keeps the lock.
RESOURCE = """
resource "terraform_data" "%s" {
  provisioner "local-exec" { command = "touch begun; until [ -e go ]; do sleep 0.1; done" }
}
"""
GRADLE_TASK = """
tasks.register('make') {
    def out = layout.buildDirectory.file('out')
    outputs.file(out)
    outputs.cacheIf { true }
    doLast { out.get().asFile.text = UUID.randomUUID().toString() }
}
"""
BAZEL_RULE = """
def _make(ctx):
    out = ctx.actions.declare_file("out")
    ctx.actions.run_shell(outputs = [out], command = "head -c 100000 /dev/urandom >" + out.path)
    return DefaultInfo(files = depset([out]))

make = rule(_make)
"""


class Open(RecipeCase):
    """Without tokens. raw_clients.sh selects a test by the name of its program."""

    def apply_while(self, resource, meanwhile, succeeds):
        """Applies a new resource, and meanwhile calls `meanwhile` with the ID of its lock. Asserts
        that the lock is then free, and that the state has only the resource "a"."""
        self.write(resource + ".tf", RESOURCE % resource)
        self.shell("rm -f begun go")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            first = pool.submit(self.shell, "tofu apply -auto-approve", succeeds)
            try:
                self.daemon.until((self.home / "begun").exists)
                meanwhile(self.request("GET", "example/tofu.lock").json()["ID"])
            finally:
                self.write("go", "")
            first.result()
        self.assertEqual(self.request("GET", "example/tofu.lock").status, 404)
        state = self.request("GET", "example/tofu").json()
        self.assertEqual([each["name"] for each in state["resources"] if each["instances"]], ["a"])

    def test_tofu(self):
        """A second apply is refused while the first holds the lock, and learns whose that is. An
        apply whose lock has been broken fails, and does not change the state."""

        def apply_too(holder):
            self.assertIn(holder, self.shell("tofu apply -auto-approve", succeeds=False))

        self.write("backend.tf", self.recipe("OpenTofu and Terraform")[0])
        self.pass_token("TF_HTTP_PASSWORD")
        self.shell("tofu init")
        self.apply_while("a", apply_too, succeeds=True)
        self.apply_while(
            "b", lambda holder: self.shell("tofu force-unlock -force " + holder), succeeds=False
        )

        # The token, "example", isn't saved. That word appears only in the state's key.
        self.shell("tofu plan -out plan")
        with zipfile.ZipFile(self.home / "plan") as plan:
            saved = b"".join(map(plan.read, plan.namelist()))
        saved += (self.home / ".terraform/terraform.tfstate").read_bytes()
        self.assertNotRegex(saved, rb"example(?!/tofu)")

    def assert_second_build_is_a_hit(self, build, clean, result, hit):
        """The result is random, so only a cache can give it twice."""
        self.assertNotIn(hit, self.shell(build))
        first = (self.home / result).read_bytes()
        self.shell(clean)
        self.assertIn(hit, self.shell(build))
        self.assertTrue((self.home / result).read_bytes() == first)

    def test_gradle(self):
        """A build after a clean takes its result from varved, since there is no local cache."""
        self.write(
            "settings.gradle",
            self.recipe("Gradle")[0] + "buildCache { local { enabled = false } }\n",
        )
        self.pass_token("VARVE_CLIENT_TOKEN", "gradle")
        self.write("build.gradle", GRADLE_TASK)
        self.assert_second_build_is_a_hit(
            "gradle -g home --no-daemon --build-cache make",
            "rm -r build .gradle",
            "build/out",
            "FROM-CACHE",
        )

    def test_bazel(self):
        """A build after `bazel clean` takes its result from varved."""
        self.write("project/.bazelrc", self.recipe("Bazel")[0])
        self.write_netrc("bazel")
        self.write("project/WORKSPACE", "")
        self.write("project/make.bzl", BAZEL_RULE)
        self.write(
            "project/BUILD",
            'load(":make.bzl", "make")\nmake(name = "it")\nplatform(name = "here")\n',
        )
        bazel = "cd project && bazel --batch "
        self.assert_second_build_is_a_hit(
            bazel + "build --host_platform=:here --platforms=:here :it",
            bazel + "clean",
            "project/bazel-bin/out",
            "1 remote cache hit",
        )

    def test_nix(self):
        """A path that one nix store has copied to varved arrives unchanged in another."""
        (copy,) = self.recipe("nix")
        self.write_netrc("nix")
        self.env["NIX_CONFIG"] = (
            "experimental-features = nix-command\nbuild-users-group =\nsubstituters ="
        )
        data = random.randbytes(2 << 20)
        (self.home / "data").write_bytes(data)
        path = self.shell("nix-store --store ~/first --add data").split()[-1]

        self.shell(copy.replace("./result", "--store ~/first " + path))
        self.shell("rm -r .cache")  # what nix remembers of varved's content
        self.shell(
            copy.replace("--to", "--from").replace(
                "./result", "--no-check-sigs --store ~/second " + path
            )
        )

        self.assertTrue((self.home / "second" / path[1:]).read_bytes() == data)


class WithTokens(Open):
    has_tokens = True


if __name__ == "__main__":
    unittest.main(verbosity=2)

"""The measurement of far_bucket.sh."""

import os
import subprocess
import time

import harness
from buckets import FolderAsS3, ServerCase, export, forge_changes

OBJECTS, DELAY_S = 7000, 0.02


class FarBucket(ServerCase):
    def timed_restore(self, name, program=None):
        """Restores to the new folder `name`, checks the result, and returns the seconds."""
        command = self.tool_command("restore", self.dir / name)
        begun = time.monotonic()
        subprocess.run(
            [program or command[0], *command[1:]], env=harness.clean_env(self.env), check=True
        )
        seconds = time.monotonic() - begun
        content = export(self.dir / name)
        # forge_changes has written one key for each object, and the key "last" in all of them.
        self.assertEqual((len(content), content[b"last"][0]), (OBJECTS + 1, b"%d" % OBJECTS))
        return seconds

    def test_a_restore_takes_at_most_a_sixth_of_the_time_of_one_request_after_the_other(self):
        """Each request to the bucket takes DELAY_S longer, as over a long distance."""
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        self.back_up_until(revision=0).stop()  # the base of an empty store
        forge_changes(self.folder, range(1, OBJECTS + 1))
        s3.page_size = 1000  # as in S3
        s3.hook = lambda method, key: time.sleep(DELAY_S)

        seconds = self.timed_restore("own")
        other = os.environ.get("OTHER_TOOL")
        reference = self.timed_restore("other", other) if other else OBJECTS * DELAY_S

        print("%d objects in %.1f s, against %.1f s" % (OBJECTS, seconds, reference))
        self.assertLessEqual(seconds, reference / 6)

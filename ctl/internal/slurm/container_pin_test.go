package slurm

import (
	"strings"
	"testing"

	"missingos/scheduler/jobspec"
)

func TestTheImagesThatAScriptNames(t *testing.T) {
	for _, c := range []struct{ script, inputs, want string }{
		{"srun --container-image=app:1 true", "", "docker.io/library/app:1"},
		{"(srun --container-image \\\n 'r.example#a/b:2';)", "", "r.example/a/b:2"},
		{`I="r.example/a"; srun --container-image="$I" true`, "", "r.example/a:latest"},
		{"srun --container-image=$1 true", "r.example/a:1 /bin NO", "r.example/a:1"},
		{"PYXIS_CONTAINER_IMAGE=docker://r.example/a:1 srun true", "", "r.example/a:1"},
		{"srun --container-image=./img --container-image=img.sqsh", "", ""},
		{"I=r.example/a", "r.example/b", ""},
	} {
		if got := jobspec.FormatStepImages(imagesNamedBy(c.script, strings.Fields(c.inputs))); got != c.want {
			t.Errorf("%q: got %q, want %q", c.script, got, c.want)
		}
	}
}

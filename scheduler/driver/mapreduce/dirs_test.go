package mapreduce

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestATaskRefusesAnotherDirectoryInThePlaceOfItsScratch(t *testing.T) {
	scripts := []string{"mv .scratch other; ln -s other .scratch", "chmod 777 .scratch"}
	if os.Geteuid() == 0 {
		scripts = append(scripts, "chown 1002 .scratch")
	}
	for _, script := range scripts {
		r := newRig(t)
		r.write("in/a", "line\n")
		r.write("kept", "kept\n")
		r.must(0)
		r.shell(script + "; ln -s ../kept .scratch/task-1.1")
		r.fails(1, exitPermanent, "has been replaced")
		if got := r.shell("cat kept"); got != "kept\n" {
			t.Errorf("%s: the link's target has %q", script, got)
		}
	}
}

func TestATaskRefusesAnotherDirectoryInThePlaceOfThatOfDcctl(t *testing.T) {
	r := newRig(t)
	r.write("in/a", "line\n")
	r.write("own dir/inputs", "/dc/data/in\n")
	r.Input, r.InputList = nil, "/dc/data/own dir/inputs"
	r.Output, r.Scratch = "/dc/data/own dir/output", "/dc/data/own dir/.scratch"
	t.Setenv("DC_STATE_DIR", fmt.Sprint(strings.TrimSpace(r.shell("stat -c %i own*")), " /dc/data/own dir"))
	for index := range 3 {
		r.must(index)
	}
	r.shell("rm -r own*/output; mv own* moved; cp -a moved 'own dir'")
	r.fails(0, exitPermanent, "has been replaced")
}

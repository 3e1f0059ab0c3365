package driver

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/opencontainers/go-digest"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

func TestAScriptSavedOnWindowsRuns(t *testing.T) {
	ways(t, "bare", func(r *rig) {
		task := r.task("\ufeff#!/bin/sh\r\n#dc env=A=b\r\nif true; then\r\n echo $A\r\nfi\r\n")
		r.prints(r.begin(task, patience), "b\n")
	})
}

func TestWorkdirAndStreamsAreFilesOfTheTree(t *testing.T) {
	ways(t, "bare", func(r *rig) {
		r.cfg.MountPoint = r.TempDir()
		dir := r.cfg.MountPoint + "/data/it's"
		r.check(os.MkdirAll(dir, 0o755))
		r.check(os.WriteFile(dir+"/in", []byte("input\n"), 0o644))
		const script = "#!/bin/sh\n#SBATCH -a 4-9 -D \"/dc/data/it's\" -i in -o out-%%2a %s\n" +
			"cat; cat in; echo $SLURM_ARRAY_TASK_ID >&2"
		for _, tt := range []struct{ option, want string }{
			{"", "input\ninput\n5\n"},
			{"-e /dev/null", "input\ninput\n"},
			{"--open-mode=append", "input\ninput\ninput\ninput\n5\n"},
		} {
			task := r.task(fmt.Sprintf(script, tt.option))
			task.Attempt = &work.Attempt{Job: uint64(r.tasks), Task: 1, Number: 1}
			r.prints(r.begin(task, patience), "")
			if got, _ := os.ReadFile(dir + "/out-05"); string(got) != tt.want {
				r.Errorf("%s: got %q, want %q", tt.option, got, tt.want)
			}
		}
		for _, missing := range []string{"workdir", "stdin", "stdout"} {
			r.ends(r.run(missing+"=/dc/data/no/such", "true"), shim.CannotStart, shim.Itself, "")
		}
		if os.Geteuid() == 0 { // another user cannot reach the script by its path
			r.check(os.Chmod(filepath.Dir(r.cfg.MountPoint), 0o755))
			task := r.script(`workdir="/dc/data/it's"`, "cat in")
			task.Owner = &work.Owner{Uid: 1234, Gid: 1234}
			r.prints(r.begin(task, patience), "input\n")
		}
	})
}

// configure replaces the rig's image by a layout with the same files, an account called app, and a configuration.
func (r *rig) configure(config string) {
	root, err := fs.Sub(r.cfg.Data(r.Context(), nil), "root")
	r.check(err)
	var layers [2]bytes.Buffer
	accounts := fstest.MapFS{"etc/passwd": {Data: []byte("app:x:70:71::/srv:\n"), Mode: 0o644}}
	for i, files := range []fs.FS{root, accounts} {
		w := tar.NewWriter(&layers[i])
		r.check(w.AddFS(files))
		r.check(w.Close())
	}
	layout := fstest.MapFS{"root/oci-layout": {}}
	put := func(data []byte) string {
		layout["root/blobs/sha256/"+digest.FromBytes(data).Encoded()] = &fstest.MapFile{Data: data}
		return fmt.Sprintf(`{"digest":%q}`, digest.FromBytes(data))
	}
	manifest := fmt.Appendf(nil, `{"config":%s,"layers":[%s,%s]}`,
		put([]byte(`{"config":`+config+`}`)), put(layers[0].Bytes()), put(layers[1].Bytes()))
	layout["root/index.json"] = &fstest.MapFile{Data: []byte(`{"manifests":[` + put(manifest) + `]}`)}
	r.cfg.Data = func(context.Context, *work.Owner) fs.FS { return layout }
}

func TestUserAndStopSignalOfAnImage(t *testing.T) {
	ways(t, "image", func(r *rig) {
		r.configure(`{"User":"app","StopSignal":"SIGUSR1"}`)
		const script = "echo $UID ${GROUPS[0]} $USER $HOME; : > writable"
		task := r.script("", script)
		task.ByRoot = true
		p := r.begin(task, patience)
		if r.prints(p, "70 71 app /srv\n"); p.Task().Owner.Uid != 70 {
			r.Errorf("in /dc it acts as %v", p.Task().Owner)
		}

		task = r.script("", "echo $UID")
		task.Owner = &work.Owner{Uid: 1234, Gid: 1234}
		p = r.begin(task, patience)
		if r.prints(p, "1234\n"); !strings.Contains(p.Note(), `not as the image's User "app"`) {
			r.Errorf("the note is %q", p.Note())
		}
		if !strings.Contains(p.Task().ImageNote, "User") {
			r.Errorf("the note for its end is %q", p.Task().ImageNote)
		}

		p = r.up("", "trap 'exit 9' USR1; echo up; while :; do sleep 0.05; done")
		p.Order(shim.Order{Stop: true})
		r.ends(p, 9, shim.Ordered, "")
	})
}

func TestASpecReplacesUserCmdAndStopSignalOfAnImage(t *testing.T) {
	ways(t, "image", func(r *rig) {
		r.configure(`{"User":"5","StopSignal":"USR1","Entrypoint":["/bin/bash","-c","echo $0 $*","e"],"Cmd":["cmd"]}`)
		for keys, want := range map[string]string{
			"":             "e cmd\n",
			"args: []":     "e\n",
			"args: [a, b]": "e a b\n",
			"command: [/bin/bash, -c]\nargs: [echo mine]": "mine\n",
		} {
			r.prints(r.begin(r.task("image: /dc/data/root\n"+keys), patience), want)
		}
		for _, contained := range []bool{false, true} {
			for user, want := range map[string]string{"app": "70 71\n", "app:9": "70 9\n", "33": "33 33\n"} {
				task := r.script("user="+user, "echo $UID ${GROUPS[0]}; : > writable")
				task.ByRoot, task.Contained = true, contained
				p := r.begin(task, patience)
				if r.prints(p, want); fmt.Sprintln(p.Task().Owner.Uid, p.Task().Owner.Gid) != want {
					r.Errorf("in /dc, %s acts as %v", user, p.Task().Owner)
				}
			}
		}
		task := r.script("user=nobody", "")
		task.ByRoot = true
		if _, err := r.Start(r.Context(), task); err == nil || !strings.Contains(err.Error(), "user nobody") {
			r.Errorf("a name that only the host has: %v", err)
		}

		p := r.up("stop-signal=USR2", "trap 'exit 9' USR2; echo up; while :; do sleep 0.05; done")
		p.Order(shim.Order{Stop: true})
		r.ends(p, 9, shim.Ordered, "")
	})
}

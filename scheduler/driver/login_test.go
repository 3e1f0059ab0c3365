package driver

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"missingos/srv/dc/sshwire"
)

// withSSH puts a script in the place of dc-ssh, which runs $SCRIPT.
func withSSH(t *testing.T) {
	withDcctl(t, 0o755)
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/dc-ssh", []byte("#!/bin/bash\neval \"$SCRIPT\"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

func (r *rig) login(name, home string, id uint32, script string) *Task {
	const spec = "command: [%s, task]\ncpu: 0.001\nenv: [%q, %q]"
	t := r.task(fmt.Sprintf(spec, sshwire.TaskProgram, "USER="+name, "HOME="+home))
	t.Owner.Uid, t.Owner.Gid, t.Contained, t.Env["SCRIPT"] = id, id, true, script
	return t
}

func TestALoginHasAnAccount(t *testing.T) {
	withSSH(t)
	ways(t, boxed, func(r *rig) {
		const script = `eval echo $(id -un) $(id -gn) $(id -u $USER) ~$USER $SHELL
			cat /etc/passwd /etc/group | grep -cE "^$USER:|^[^:]*:[^:]*:$UID:"; id -un 2 | grep -c .`
		// The host has neither, the name, the id, and both.
		for name, id := range map[string]uint32{"ada": 54321, "nobody": 54321, "bob": 1, "root": 0} {
			r.prints(r.begin(r.login(name, "/dc/home", id, script), patience),
				fmt.Sprintf("%s %[1]s %d /dc/home /bin/bash\n2\n1\n", name, id))
		}
	})
}

func TestALoginFindsOurCommandsFirst(t *testing.T) {
	withSSH(t)
	ways(t, boxed, func(r *rig) {
		const script = `command -v dcctl; bash -lc 'command -v sbatch'; sh -lc 'echo ${PATH%%:*} $DC_MOUNT'`
		r.prints(r.begin(r.login("ada", "/tmp", 54321, script), patience),
			"/run/dc/bin/dcctl\n/run/dc/bin/sbatch\n/run/dc/bin /dc\n")
	})
}

// A mount on the host's file would go when the host replaces that.
func TestTheAccountOfALoginIsNoMount(t *testing.T) {
	withSSH(t)
	ways(t, boxed, func(r *rig) {
		const script = `grep -cE ' /etc(/passwd|/group)? ' /proc/self/mountinfo; cat /etc/resolv.conf 2>/dev/null`
		resolver, _ := os.ReadFile("/etc/resolv.conf")
		r.prints(r.begin(r.login("ada", "/tmp", 54321, script), patience), "0\n"+string(resolver))
	})
}

func TestALoginWithoutCPUHasWeight(t *testing.T) {
	withSSH(t)
	ways(t, boxed, func(r *rig) {
		p := r.begin(r.login("ada", "/tmp", 54321, "sleep 600"), patience)
		if get(p.Group.V1["cpu"], "cpu.shares", "") != 102 && get(p.Group.V2, "cpu.weight", "") != 10 {
			r.Error("it does not have the weight of cpu 0.1")
		}
	})
}

func TestALoginThatCannotWorkIsRefused(t *testing.T) {
	ways(t, "bare sandbox", func(r *rig) {
		r.Setenv("PATH", r.TempDir())
		for _, c := range []struct{ name, home, want string }{
			{"ada", "/tmp", "this node has no dc-ssh"},
			{"", "/tmp", passwdPath},
			{"+", "/tmp", passwdPath},
			{"a:x:0", "/tmp", passwdPath},
			{"ada\n", "/tmp", passwdPath},
			{"ada", "tmp", passwdPath},
			{"ada", "/a:b", passwdPath},
			{"ada", "/a\nb", passwdPath},
		} {
			task := r.login(c.name, c.home, uint32(os.Geteuid()), "")
			if task.Contained = false; r.way == bare {
				c.want = "needs a sandbox"
			}
			if _, err := r.Start(r.Context(), task); err == nil || !strings.Contains(err.Error(), c.want) {
				r.Errorf("%q, %q: got %v, want %q", c.name, c.home, err, c.want)
			}
		}
	})
}

func FuzzReplaceAccount(f *testing.F) {
	f.Add("root:x:0:\nada:x:5:\n+\nbob:x:7:", "ada", "/home", uint32(7))
	f.Fuzz(func(t *testing.T, file, name, home string, id uint32) {
		if !loginName.MatchString(name) || !loginHome.MatchString(home) {
			return
		}
		for i, line := range strings.Split(string(replaceAccount([]byte(file), name, id, home)), "\n") {
			fields := strings.Split(line, ":")
			ours := len(fields) > 3 && (fields[0] == name || fields[2] == fmt.Sprint(id))
			if ours != (i == 0) || ours && fields[3] != home || !ours && !strings.Contains(file, line) {
				t.Errorf("line %d is %q", i, line)
			}
		}
	})
}

package driver

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/sshwire"
)

// minLoginMilliCPU gives a login that reserves less the weight to stay responsive on a busy node.
const minLoginMilliCPU = 100

const (
	passwdPath  = "/etc/passwd"
	groupPath   = "/etc/group"
	profilePath = "/etc/profile"

	// profileEnd follows the host's profile, which may have reset PATH.
	profileEnd = "\ncase $PATH in " + shim.SlurmPath + ":*) ;; *) PATH=" + shim.SlurmPath + ":$PATH ;; esac\n"
)

// Anybody can submit the spec of a login. These keep its values within their fields of passwd(5).
var (
	loginName = regexp.MustCompile(`^\w[\w.@+$-]*$`)
	loginHome = regexp.MustCompile(`^/[^:[:cntrl:]]*$`)
)

// isLogin tells whether the spec is that of an SSH session (docs/design/ssh.md). That grants no privilege.
func isLogin(s *jobspec.Spec) bool {
	return s.Image == "" && len(s.Command) > 0 && s.Command[0] == sshwire.TaskProgram
}

// IsWorkspace tells whether the task is an SSH session with a network of its own. No spec can claim that.
func (t *Task) IsWorkspace() bool {
	return t.Via != nil && t.Via.SSH && t.Spec != nil && t.Spec.Private
}

// ReachesOwnServices tells whether the task connects to each service that it looks up, with the rights of its owner.
func (t *Task) ReachesOwnServices() bool {
	return t.IsWorkspace() || t.Spec != nil && t.Spec.Sbatch.OwnServices
}

// provideLogin gives the sandbox of an SSH session its programs, and checks the values for its account.
func (p *Process) provideLogin() error {
	s := p.Task().Spec
	if !isLogin(s) {
		return nil
	}
	name, home := s.Env["USER"], s.Env["HOME"]
	switch {
	case !p.Sandbox:
		return errors.New("an SSH session needs a sandbox, and the task has none on this node")
	case !loginName.MatchString(name) || !loginHome.MatchString(home):
		return fmt.Errorf("env: USER=%.80q and HOME=%.80q do not make an entry of %s", name, home, passwdPath)
	}
	server, err := p.driver.findProgram("dc-ssh")
	if err != nil {
		return err
	}
	p.Programs = map[string]string{sshwire.TaskProgram: server}
	if err := p.findSlurmPrograms(); err != nil {
		return err
	}
	profile, err := readOptional(profilePath)
	p.Etc = map[string][]byte{profilePath: append(profile, profileEnd...)}
	return err
}

// replaceAccount returns a passwd or group file in which one new entry has the name and the id. rest are its further
// fields. It comes first, ahead of any line that includes the entries of NIS.
func replaceAccount(file []byte, name string, id uint32, rest string) []byte {
	number := fmt.Sprint(id)
	out := fmt.Appendf(nil, "%s:x:%s:%s\n", name, number, rest)
	for line := range strings.Lines(string(file)) {
		if fields := fieldsOf(line); strings.Count(line, ":") < 2 || fields[0] != name && fields[2] != number {
			out = append(out, line...)
		}
	}
	return out
}

func loginShell() string {
	if unix.Access("/bin/bash", unix.X_OK) == nil {
		return "/bin/bash"
	}
	return "/bin/sh"
}

func addLoginEnv(env map[string]string) {
	env["PATH"], env["SHELL"], env["DC_MOUNT"] = shim.SlurmPath+":"+env["PATH"], loginShell(), shim.TreePath
}

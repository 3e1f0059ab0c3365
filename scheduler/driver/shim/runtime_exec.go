package shim

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/moby/sys/user"
	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/tools"
	"missingos/srv/dc"
)

const maxAccountBytes = 4 * dc.MiB // that are read of a container's passwd and group

// CapabilitiesOf returns those of a user's process. Users other than root gain them only through their programs.
func (d *Docker) CapabilitiesOf(uid uint32) *specs.LinuxCapabilities {
	all := d.Capabilities
	if uid != 0 {
		return &specs.LinuxCapabilities{Bounding: all}
	}
	return &specs.LinuxCapabilities{Bounding: all, Effective: all, Permitted: all}
}

// describeExec writes the task's process with the command of a session to a file. Runtimes differ in what an exec
// inherits by itself.
func (in *instance) describeExec(file string, r *Session) error {
	var config struct{ Process map[string]json.RawMessage } // a later daemon may write fields that we do not know
	text, err := os.ReadFile(in.bundle + "/config.json")
	if err = errors.Join(err, json.Unmarshal(text, &config)); err != nil {
		return err
	}
	process, env := config.Process, in.Env
	if r.User != "" {
		ids, home, err := in.findUser(r.User)
		if err != nil {
			return fmt.Errorf("user %.80s: %v", r.User, err)
		}
		process["user"], _ = json.Marshal(ids)
		process["capabilities"], _ = json.Marshal(in.Docker.CapabilitiesOf(ids.UID))
		if !in.Docker.FixedHome {
			env = (&Session{Env: []string{"HOME=" + home}}).environment(env)
		}
	}
	command := r.Command
	if in.Docker != nil {
		command = tools.SecretsCommand(r.withoutOwn(in.Docker.SecretEnv), command)
	}
	process["args"], _ = json.Marshal(command)
	process["env"], _ = json.Marshal(r.environment(env))
	if r.Workdir != "" {
		process["cwd"], _ = json.Marshal(r.Workdir)
	}
	if r.Terminal != nil {
		process["terminal"] = []byte("true")
		process["consoleSize"] = fmt.Appendf(nil, `{"height":%d,"width":%d}`, r.Terminal.Row, r.Terminal.Col)
	}
	text, _ = json.Marshal(process)
	return os.WriteFile(file, text, 0o600)
}

// findUser goes by the container's present files, since entry points add users and change their ids.
func (in *instance) findUser(name string) (_ *specs.User, home string, _ error) {
	u, err := user.GetExecUser(name, nil, in.readInContainer("/etc/passwd"), in.readInContainer("/etc/group"))
	if err != nil {
		return nil, "", err
	}
	uid, gid := uint32(u.Uid), uint32(u.Gid)
	if uid >= dc.LastImageID && uid != in.UID || gid >= dc.LastImageID && gid != in.GID {
		return nil, "", fmt.Errorf("its uid and gid must be below %d, or the task's", dc.LastImageID)
	}
	groups := append([]uint32{gid}, in.Docker.Groups...)
	for _, gid := range u.Sgids {
		if gid < dc.LastImageID && !slices.Contains(groups, uint32(gid)) {
			groups = append(groups, uint32(gid))
		}
	}
	return &specs.User{UID: uid, GID: gid, AdditionalGids: groups}, cmp.Or(u.Home, "/"), nil
}

// readInContainer returns nothing but for a regular file that belongs to one of the container's users, or that all may
// read. The shim is the host's root, and the task can make the name a link to anything.
func (in *instance) readInContainer(name string) io.Reader {
	text := &bytes.Buffer{}
	top, err := unix.Open(fmt.Sprintf("/proc/%d/root", in.firstPID.Load()), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return text
	}
	defer unix.Close(top)
	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
	fd, err := unix.Openat2(top, name, how)
	if err != nil {
		return text
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG ||
		st.Mode&unix.S_IROTH == 0 && !dc.InImageRange(in.RootID, st.Uid) {
		return text
	}
	if f, err := os.Open(fmt.Sprint("/proc/self/fd/", fd)); err == nil {
		_, _ = io.CopyN(text, f, min(st.Size, maxAccountBytes)) // the files of /proc have no size
		f.Close()
	}
	return text
}

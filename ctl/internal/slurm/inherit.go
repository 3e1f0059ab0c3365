package slurm

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/user"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
)

// setPropagate reads the value of --propagate.
func (r *request) setPropagate(v string) error {
	r.propagate = strings.Split(strings.ReplaceAll(strings.ToUpper(cmp.Or(v, "ALL")), "RLIMIT_", ""), ",")
	for _, name := range r.propagate {
		known := slices.ContainsFunc(jobspec.Rlimits(), func(l jobspec.Rlimit) bool { return l.Name == name })
		if !known && name != "ALL" && name != "NONE" {
			return fmt.Errorf("%.60q is not a limit, such as STACK or NOFILE", name)
		}
	}
	return nil
}

// softLimits returns those that a child of this process gets, by their variables.
var softLimits = sync.OnceValue(func() map[string]string {
	limits := map[string]string{}
	for _, l := range jobspec.Rlimits() {
		var own unix.Rlimit
		if l.Resource == unix.RLIMIT_NOFILE { // Go raises it at the start, and shows the original only to children
			shell := &exec.Cmd{Path: "/bin/sh", Args: []string{"sh", "-c", "ulimit -Sn"}, Env: []string{}}
			if out, err := shell.Output(); err == nil {
				limits[l.Variable()] = strings.TrimSpace(string(out))
			}
		} else if unix.Getrlimit(l.Resource, &own) == nil {
			limits[l.Variable()] = strconv.FormatUint(own.Cur, 10)
		}
	}
	return limits
})

// limits returns those of softLimits that are to be passed on.
func (r *request) limits() map[string]string {
	limits := maps.Clone(softLimits())
	for _, l := range jobspec.Rlimits() {
		if r.propagate != nil && !slices.Contains(r.propagate, "ALL") && !slices.Contains(r.propagate, l.Name) {
			delete(limits, l.Variable())
		}
	}
	return limits
}

func ownUmask() int {
	mask := unix.Umask(0o077)
	unix.Umask(mask)
	return mask
}

// addInherited adds what a job gets whatever --export says: the umask, the limits and the variables of a login. The
// account is looked up here, since a node need not have it.
func (e *Env) addInherited(env map[string]string, r *request) {
	for _, l := range jobspec.Rlimits() {
		delete(env, l.Variable())
	}
	maps.Copy(env, r.limits())
	env[jobspec.UmaskVariable] = fmt.Sprintf("%04o", ownUmask())
	u, err := user.LookupId(strconv.Itoa(os.Getuid()))
	if err != nil {
		u = &user.User{}
	}
	login := map[string]string{"HOME": u.HomeDir, "USER": u.Username, "LOGNAME": u.Username, "SHELL": ""}
	for name, value := range login {
		value = cmp.Or(value, e.getenv(name))
		if _, set := env[name]; !set && value != "" {
			env[name] = value
		}
	}
}

// limitRank puts the helper "limit" before a rank. That sets the limits which differ from those that the rank would
// inherit, and the variable with its pid. The limits are not set in this process, which has the pipes of all ranks.
func limitRank(cmd *exec.Cmd, limits map[string]string) {
	var changes []string
	for name, value := range limits {
		if value != softLimits()[name] {
			changes = append(changes, name+"="+value)
		}
	}
	if cmd.Err == nil {
		cmd.Args = append(helperCommand("limit", strings.Join(changes, ","), cmd.Path), cmd.Args...)
		cmd.Path = "/proc/self/exe"
	}
}

// runLimited is that helper. It becomes the program.
func (e *Env) runLimited(limits, program string, command []string) error {
	runtime.LockOSThread() // the signal for the death of the parent belongs to a thread
	err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
	if err = cmp.Or(err, (&Env{Environ: strings.Split(limits, ",")}).setLimits()); err != nil {
		return err
	}
	e.setenv(ownTaskPID())
	return e.cannotExecute(command[0], unix.Exec(program, command, e.Environ))
}

// ownTaskPID is for the environment of the program that this process becomes.
func ownTaskPID() string { return fmt.Sprint("SLURM_TASK_PID=", os.Getpid()) }

// setLimits gives this process the limits that e has variables for.
func (e *Env) setLimits() error {
	for _, l := range jobspec.Rlimits() {
		if limit, ok := l.Within(e.getenv(l.Variable())); ok {
			if err := unix.Setrlimit(l.Resource, &limit); err != nil {
				return fmt.Errorf("the limit %s: %w", l.Name, err)
			}
		}
	}
	return nil
}

func (e *Env) cannotExecute(name string, err error) error {
	e.report(fmt.Errorf("execve(): %s: %v", name, startErrno(err)))
	return exitStatus(startErrno(err))
}

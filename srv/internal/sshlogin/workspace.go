package sshlogin

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/sshwire"
	"missingos/srv/dc/work"
)

const listPage = 100

// A workspace is the job that a user's connections share. A shared account has one for each key.
type workspace struct {
	*work.Job
	spec []byte
}

// enterWorkspace finds or submits the user's workspace, and waits briefly for its task. After an empty answer the
// gateway asks again.
func (c call) enterWorkspace(ctx context.Context, u user) (none sshwire.Progress, _ error) {
	w, err := c.findWorkspace(ctx, u)
	switch {
	case errors.Is(err, dc.NotFound): // it has just been removed
		return none, nil
	case err != nil:
		return none, err
	case w == nil:
		return none, c.submitWorkspace(ctx, u)
	case w.Ended():
		return c.removeWorkspace(ctx, w.Job)
	case w.Phase != work.Job_STOPPING && lacksAny(u.Groups, w.Owner.GetGroups()):
		// Its processes cannot change their groups, and a new login must not get one that the user has left.
		err := c.Jobs.Control(ctx, &work.Control{Job: w.Id, Verb: work.Control_STOP})
		return sshwire.Progress{Notice: "you have left a group, so your workspace had to be stopped"}, err
	case w.Phase != work.Job_STOPPING && w.Top == 0 && c.outdated(u, w) != "": // its settings may be why it has no node
		return none, c.Jobs.Control(ctx, &work.Control{Job: w.Id, Verb: work.Control_STOP})
	}
	p, err := c.awaitTask(ctx, w.Job)
	if errors.Is(err, errTaskEnded) || errors.Is(err, dc.NotFound) {
		return none, nil
	} else if p.Workspace != nil {
		p.Workspace.Outdated = c.outdated(u, w)
	}
	return p, err
}

func (c call) workspaceName() string { return userPrefix(c.Login.User) + sshwire.WorkspaceSuffix }

// findWorkspace returns nil if the user has none. Anybody can take the usual name, so it may have a longer one.
func (c call) findWorkspace(ctx context.Context, u user) (*workspace, error) {
	prefix := c.workspaceName()
	for after := prefix[:len(prefix)-1]; ; {
		jobs, err := c.Jobs.List(ctx, after, listPage)
		if err != nil {
			return nil, err
		}
		for _, j := range jobs {
			if after = j.Name; j.Name > prefix && !strings.HasPrefix(j.Name, prefix) {
				return nil, nil
			} else if j.Name < prefix || j.Owner.GetUid() != u.UID {
				continue
			}
			if first, err := c.firstVersion(ctx, j.Id); err != nil {
				return nil, err
			} else if c.isSession(first) && dc.KeyName(first.Delegation.SshKey).Fingerprint() == u.Key().Fingerprint() {
				return &workspace{j, first.Spec}, nil
			}
		}
		if len(jobs) < listPage {
			return nil, nil
		}
	}
}

func (c call) submitWorkspace(ctx context.Context, u user) error {
	name := c.workspaceName()
	if key := u.Key(); key != "" {
		name += fmt.Sprintf("-%.4x", sha256.Sum256([]byte(key.Fingerprint())))
	}
	switch _, err := c.Jobs.Named(ctx, name); {
	case errors.Is(err, dc.NotFound):
		// A registration in /dc/svc can have the name too. Any other cause of a failure will show again.
		if err := c.submit(ctx, u, name); err == nil || passes(err) {
			return err
		}
	case err != nil:
		return err
	}
	if w, err := c.findWorkspace(ctx, u); w != nil || err != nil { // another gateway was faster
		return err
	}
	return c.submit(ctx, u, c.workspaceName()+"-"+c.Start.Session)
}

// removeWorkspace frees the name of a workspace that has ended, and says what its user has lost.
func (c call) removeWorkspace(ctx context.Context, j *work.Job) (p sshwire.Progress, _ error) {
	tasks, nodes, err := c.Jobs.Tasks(ctx, j.Id, 0, 1)
	if err == nil {
		err = c.Jobs.Control(ctx, &work.Control{Job: j.Id, Verb: work.Control_FORGET})
	}
	if errors.Is(err, dc.NotFound) || errors.Is(err, dc.Busy) { // another login has done that, and tells the user
		return p, nil
	} else if err != nil || j.Phase == work.Job_SUCCEEDED {
		return p, err
	}
	task := &work.Task{}
	if len(tasks) > 0 {
		task = tasks[0]
	}
	if task.Exit == sshwire.UntoldStatus {
		return sshwire.Progress{Notice: strings.TrimSpace(string(task.Sealed.GetStderr().GetData()))}, nil
	}
	if j.Reason != "" { // the task's would repeat it
		task.Reason = ""
	}
	p.Failure = cmp.Or(describeEnd(j, task), "it was stopped")
	if task.StartedMs != 0 {
		p.Notice = fmt.Sprintf("your workspace on %s was lost at %s, with its processes and its /tmp: %s",
			nodes[task.Node], time.UnixMilli(j.EndedMs).UTC().Format("2006-01-02 15:04 MST"), p.Failure)
	}
	return p, nil
}

// reachWorkspace returns nil until the task runs. A worker chooses its address and the port, but the gateway sends
// nothing there beyond a handshake of TLS unless the job's certificate answers.
func (c call) reachWorkspace(j *work.Job, task *work.Task) *sshwire.Workspace {
	node, known := c.Env.Directory.Member(dc.NodeID(task.Node))
	staying := j.Phase == work.Job_RUNNING && task.Cause == work.Task_NONE
	if !known || !staying || task.State != work.Task_RUNNING || len(task.Ports) == 0 {
		return nil
	}
	host, _, _ := net.SplitHostPort(node.Address)
	return &sshwire.Workspace{Job: j.Id, Address: net.JoinHostPort(host, strconv.Itoa(int(task.Ports[0])))}
}

// outdated says how a new workspace would differ from w, or "".
func (c call) outdated(u user, w *workspace) string {
	if lacksAny(w.Owner.GetGroups(), u.Groups) {
		return "you have joined a group"
	}
	spec, err := c.spec(u, w.Name)
	if err == nil {
		_, spec, err = jobspec.Accept(spec)
	}
	if err == nil && !bytes.Equal(spec, w.spec) {
		return "the settings of workspaces have changed"
	}
	return ""
}

func lacksAny(has, wanted []uint32) bool {
	return slices.ContainsFunc(wanted, func(gid uint32) bool { return !slices.Contains(has, gid) })
}

func (c call) workspaceCredential(ctx context.Context) (*proxy.Credential, error) {
	u, err := c.user(ctx)
	if err != nil {
		return nil, err
	}
	return c.credential(ctx, u)
}

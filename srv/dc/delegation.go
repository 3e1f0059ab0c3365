package dc

import (
	"encoding/binary"
	"fmt"
	"strings"
	"time"
)

// Limits of users, logins, secrets and services.
const (
	MaxUsers         = 10_000
	MaxUserKeys      = 16
	MaxPolicyBytes   = 64 * KiB
	MaxGrants        = 64 // paths of one login's --only
	MaxJobDepth      = 8  // jobs above a job that was submitted by a job
	MaxLogin         = 30 * 24 * time.Hour
	MaxOIDCLogin     = 24 * time.Hour // the provider is not asked again during a login
	MaxSecrets       = 1000
	MaxSecretBytes   = 64 * KiB
	MaxJobSecrets    = 16
	MaxConnect       = 64   // names in a spec's connect, and in its accept
	MaxRegistrations = 1024 // in /dc/svc/.dc/register, on one node

	// LoginLease is how long a node honors its logins after it last confirmed them with the leader of meta.
	LoginLease = 8 * time.Second
	// StandingTTL is how long a member remembers which logins and jobs another node has.
	StandingTTL = 5 * time.Second
	// ContainedRoot is the host's uid and gid of a contained task's root.
	ContainedRoot = 2_000_000_000
	// UnauditedGID is the gid with which the job s3 acts for strangers. The audit leaves out its refusals, since those
	// would push out the other lines. No user can have this gid.
	UnauditedGID = ContainedRoot + 4
)

// Limits of the listeners for foreign protocols.
const (
	MaxUserPasswords    = 100
	MaxCertificateNames = 32
)

// Limits of signing in to the web listener.
const (
	// WebLinkLife is how long a link of `dcctl web login` can be used.
	WebLinkLife = 5 * time.Minute
	// WebSessionLife is how long a session lasts at most.
	WebSessionLife = 8 * time.Hour
	// MaxWebSessions is how many sessions a user has on one node, and how many unused links. One more ends the oldest.
	MaxWebSessions = 32
)

// WebNobody is the uid and gid of a caller of the web listener who has not signed in.
const WebNobody = 1<<32 - 2

// PasswordLogin is the Delegation.Login of the clients of foreign protocols. The ids of a node's logins are larger. The
// node that the client is connected to confirms the password, and such a principal never administers anything.
const PasswordLogin = 1 << 39

// A Delegation says by what right a node speaks for a principal. It is shared and must not be changed.
type Delegation struct {
	User    string // of a login
	Subject uint32 // the uid that rules are matched with; if root has logged in as an administrator, the administrator's
	Login   uint64 // the id of the login's record; 0 if there is none
	JobID   uint64 // of Principal.Job
	Version uint32 // of that job
	Parents []string
	// Narrowed limits the principal to the paths in Only.
	Narrowed bool
	Only     []Grant

	Admin     bool // of the whole cluster
	Unchecked bool // the caller's kernel has not checked modes for this uid
	Anonymous bool // a local user without a login, where one is needed
	Web       bool // a caller of the web listener
	Worker    bool // the request came from a worker; the guard sets this, and relays keep it
	Believed  bool // mode open without a login: Principal.UID stands for Subject
	// SSH says that User has logged in by SSH. With a job, the caller is the task of that session. Without one it is the
	// gateway's member, which has had the request from the user's client.
	SSH bool `json:",omitempty"`
	// Key has made the login or the SSH session. It is set only for a shared account.
	Key KeyName `json:",omitempty"`
}

// A KeyName tells the people of a shared account apart. It is the quoted comment of an SSH key, and then its
// fingerprint: "ada@laptop" SHA256:....
type KeyName string

// NameKey takes any text as the comment.
func NameKey(comment, fingerprint string) KeyName {
	return KeyName(fmt.Sprintf("%.80q %s", comment, fingerprint))
}

// Fingerprint identifies the key, whose comment may change. It is empty for the empty name.
func (k KeyName) Fingerprint() string { return string(k[strings.LastIndexByte(string(k), ' ')+1:]) }

// A Grant allows reading a path below /dc with all below it, and changing it if Write is set.
type Grant struct {
	Path  string
	Write bool
}

// An AuditEvent is one line of /dc/auth/audit.
type AuditEvent struct {
	Who               Principal
	Act, Path, Result string
	// Admitted says that an administrator was allowed to try. A failure is then no refusal, and is never left out.
	Admitted bool
}

// AuditResult is the [AuditEvent.Result] of an act that has returned err.
func AuditResult(err error) string {
	switch {
	case err == nil:
		return "ok"
	case KindOf(err) == Unavailable || KindOf(err) == Interrupted: // its proposal may still be committed
		return "outcome unknown: " + err.Error()
	}
	return "failed: " + err.Error()
}

// Daemon tells whether p is a daemon itself, not a caller that it speaks for. Root on a node of 0.11 looks the same.
func (p Principal) Daemon() bool { return p.Via == nil && p.UID == 0 && p.Job == "" }

// Privileged tells whether p administers the cluster: a daemon, an administrator who is logged in, or root in mode open.
func (p Principal) Privileged() bool {
	if p.Via == nil || p.Via.Believed {
		return p.UID == 0
	}
	return p.Via.Admin
}

// SignedIn tells whether p is a user with a session of the web listener. A caller with root's token has none.
func (p Principal) SignedIn() bool { return p.Via != nil && p.Via.Web && p.Via.Login != 0 }

// InSSHSession tells whether p is a process of an SSH session. It has the rights of its user, and administers nothing.
func (p Principal) InSSHSession() bool { return p.Via != nil && p.Via.SSH && p.Job != "" }

// AtSSHGateway tells whether p is an SSH client whose request has passed no task and no worker.
func (p Principal) AtSSHGateway() bool {
	return p.Via != nil && p.Via.SSH && p.Job == "" && !p.Via.Worker
}

// Key is that of the person who acts, if p is a shared account. Otherwise it is empty.
func (p Principal) Key() KeyName {
	if p.Via == nil {
		return ""
	}
	return p.Via.Key
}

// NeedsModes tells whether a service must check modes for p, because no trusted kernel has done so.
func (p Principal) NeedsModes() bool { return p.Via != nil && (p.Via.Worker || p.Via.Unchecked) }

// Identity is equal for principals that may share a batch or a cached decision. It leaves out the node and the process.
func (p Principal) Identity() string {
	var buf [96]byte
	b := binary.AppendUvarint(buf[:0], uint64(p.UID))
	b = binary.AppendUvarint(b, uint64(p.GID))
	b = binary.AppendUvarint(b, uint64(len(p.Groups)))
	for _, g := range p.Groups {
		b = binary.AppendUvarint(b, uint64(g))
	}
	// A login's id and a job's version determine the rest of the delegation, except for these flags and the key.
	if v := p.Via; v != nil {
		flags := byte(1)
		for i, set := range [...]bool{v.Narrowed, v.Admin, v.Unchecked, v.Anonymous, v.Web, v.Worker, v.Believed} {
			if set {
				flags |= 2 << i
			}
		}
		b = append(b, flags)
		for _, n := range [...]uint64{uint64(v.Subject), v.Login, v.JobID, uint64(v.Version), uint64(len(v.Key))} {
			b = binary.AppendUvarint(b, n)
		}
		b = append(b, v.Key...)
	} else {
		b = append(b, 0)
	}
	return string(append(b, p.Job...))
}

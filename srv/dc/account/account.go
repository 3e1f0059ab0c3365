package account

import (
	"encoding/json"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/strict"
	"missingos/srv/dc/units"
)

// DefaultLogin is how long a login lasts unless it says otherwise.
const DefaultLogin = 8 * time.Hour

// A User is a directory of /dc/auth/users.
type User struct {
	Name        string
	UID, GID    uint32
	GIDs        []uint32 // supplementary groups, for the modes of files
	Groups      []string // of /dc/auth/groups
	GroupGIDs   []uint32 `json:",omitempty"` // of those groups; they count like GIDs
	Keys        int
	Disabled    bool
	Shared      bool    `json:",omitempty"` // each key is another person's
	MaxPriority *uint32 // nil if it is not set
	ID          uint64  // differs from those of earlier users; 0 if an earlier release has made it

	Issuer, Subject string // its identity at an OpenID Connect provider, if it has one
}

// A Session is a line of /dc/auth/sessions.
type Session struct {
	User     string    `json:"user"`
	Node     string    `json:"node"`
	LocalUID uint32    `json:"local_uid"`
	Expires  time.Time `json:"expires"`
	Only     []string  `json:"only,omitempty"`
	Web      bool      `json:"web,omitempty"` // a session of the node's web listener
}

// A WebLink signs its maker in on the web listener of any member, once.
type WebLink struct {
	User string `json:"user"`
	Code string `json:"code"`
	// URL has the code. It is empty if the node has no listener at which users can sign in.
	URL     string    `json:"url,omitempty"`
	Expires time.Time `json:"expires"`
}

// At gives the link's address on the listener with that address.
func (l WebLink) At(listener string) string {
	return strings.TrimSuffix(listener, "/") + "/#/signin?code=" + l.Code
}

// A Change is a write to a file of /dc/auth, a mkdir or a removal.
type Change struct {
	Path                 string // below /dc/auth
	Text                 []byte
	Append, Make, Remove bool
	DryRun               bool // only say whether it would be accepted
	Force                bool // remove a user even if jobs are killed by that
}

// A Statement is what a user signs: that a local uid on a node may act as that user for a time.
type Statement struct {
	Cluster  string    `json:"cluster"`
	Node     dc.NodeID `json:"node"`
	LocalUID uint32    `json:"local_uid"`
	User     string    `json:"user"`
	Only     []string  `json:"only,omitempty"` // see ParseGrant; none means everything
	Issued   time.Time `json:"issued"`
	Expires  time.Time `json:"expires"`
}

// Encode gives the line that is signed, with its newline.
func (s Statement) Encode() []byte {
	b, _ := json.Marshal(s) // it fails only for years above 9999, and a caller then gets a line that does not parse
	return append(b, '\n')
}

// ParseStatement reads what [Statement.Encode] gives, and checks the limits.
func ParseStatement(line []byte) (Statement, error) {
	s, err := strict.JSON[Statement](line)
	if err != nil {
		return s, err
	}
	if life := s.Expires.Sub(s.Issued); life <= 0 || life > dc.MaxLogin {
		return s, dc.Errorf(dc.Invalid, "", "", "a login lasts up to %d days (MaxLogin)", dc.MaxLogin/(24*time.Hour))
	}
	if err := checkGrants(s.Only); err != nil {
		return s, err
	}
	return s, policy.CheckName(s.User)
}

func checkGrants(only []string) error {
	if len(only) > dc.MaxGrants {
		return dc.Errorf(dc.Invalid, "", "", "a login is limited to at most %d paths (MaxGrants)", dc.MaxGrants)
	}
	for _, word := range only {
		if _, err := ParseGrant(word, nil); err != nil {
			return err
		}
	}
	return nil
}

// ParseGrant reads PATH, PATH:rw or PATH:ro. trees are the directories below /dc; nil allows any.
func ParseGrant(word string, trees []string) (dc.Grant, error) {
	path, readOnly := strings.CutSuffix(word, ":ro")
	if !readOnly {
		path = strings.TrimSuffix(word, ":rw")
	}
	path, err := policy.CleanPath(path, trees)
	return dc.Grant{Path: path, Write: !readOnly}, err
}

// ParseLife reads how long a login is to last: 90m, 8h or 7d.
func ParseLife(word string) (time.Duration, error) {
	life, err := units.ParseDuration(word)
	if err != nil || life < time.Second || life > dc.MaxLogin {
		return 0, dc.Errorf(dc.Invalid, "", "", "%.40q is not a duration from 1s to %dd (MaxLogin), such as 8h",
			word, dc.MaxLogin/units.Day)
	}
	return life.Truncate(time.Millisecond), nil
}

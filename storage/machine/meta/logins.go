package meta

import (
	"iter"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

const (
	// StatementLife is how long before and after its time of issue the leader accepts a signed login.
	StatementLife = 2 * time.Minute
	// keepLogin is how long after that time a record stays although it has ended, so that it cannot be replayed.
	keepLogin = 2*StatementLife + time.Minute
	// maxSweptLogins bounds the records that one login deletes.
	maxSweptLogins = 64
	// loginIndexBits is the lower part of a login's id, which grows with the log. The upper part is its node.
	loginIndexBits = 40
)

// LoginNode is the node of the login with this id.
func LoginNode(id uint64) dc.NodeID { return dc.NodeID(id >> loginIndexBits) }

func loginKey(node uint64, uid uint32) []byte {
	return tuple.AppendUint(tuple.AppendUint([]byte{rowLogin}, node), uint64(uid))
}

func webLoginKey(node uint64, hash []byte) []byte {
	return append(tuple.AppendUint(tuple.AppendUint([]byte{rowLogin}, node), 1<<32), hash...)
}

func keyOfLogin(l *command.MetaLogin) []byte {
	if l.Web != nil {
		return webLoginKey(l.Node, l.Web.Hash)
	}
	return loginKey(l.Node, l.LocalUid)
}

// WebLogin reads the record of a web session or of a link by its hash. It may have ended or expired.
func WebLogin(r storage.Reader, node dc.NodeID, hash []byte) (*command.MetaLogin, bool) {
	l := &command.MetaLogin{}
	return l, codec.Load(r, webLoginKey(uint64(node), hash), l)
}

// Login reads the record of a local uid on a node. It may have ended or expired.
func Login(r storage.Reader, node dc.NodeID, uid uint32) (*command.MetaLogin, bool) {
	l := &command.MetaLogin{}
	return l, codec.Load(r, loginKey(uint64(node), uid), l)
}

// Logins yields the records of a node, or of all nodes for 0, also those that have ended or expired.
func Logins(r storage.Reader, node dc.NodeID) iter.Seq[*command.MetaLogin] {
	start := []byte{rowLogin}
	if node != 0 {
		start = tuple.AppendUint(start, uint64(node))
	}
	return func(yield func(*command.MetaLogin) bool) {
		for _, value := range r.Scan(prefix(start)) {
			l := &command.MetaLogin{}
			if codec.Decode(value, l); !yield(l) {
				return
			}
		}
	}
}

// DropLogins deletes all logins.
func DropLogins(tx storage.Tx) {
	for _, l := range slices.Collect(Logins(tx, 0)) {
		tx.Delete(keyOfLogin(l))
	}
}

// login records a login whose signature the leader has verified, in place of that of the same local uid.
func login(tx storage.Tx, op *command.MetaLogin) (*command.MetaResult, error) {
	if op.Ended {
		return logout(tx, op), nil
	}
	node := dc.NodeID(op.Node)
	if _, err := activeNode(tx, "login", node); err != nil {
		return nil, err
	}
	switch old, ok := Login(tx, node, op.LocalUid); {
	case op.Web != nil:
		if err := useLink(tx, op); err != nil {
			return nil, err
		}
	case ok && op.IssuedMs <= old.IssuedMs:
		return nil, dc.Errorf(dc.Denied, "login", op.User, "this statement or a later one has been used already")
	case len(old.WebNodes) > 0:
		tx.Emit(old) // its web sessions end with it
	}
	op.Id = op.Node<<loginIndexBits | uint64(tx.Index())
	swept := 0
	for _, l := range slices.Collect(Logins(tx, node)) {
		op.Id = max(op.Id, l.Id+1) // commands can share an index
		over := l.Ended || l.ExpiresMs <= tx.Clock()
		replayable := l.Web == nil && l.IssuedMs+keepLogin.Milliseconds() > tx.Clock()
		if over && !replayable && swept < maxSweptLogins {
			tx.Delete(keyOfLogin(l))
			swept++
		}
	}
	putLogin(tx, op)
	return &command.MetaResult{}, nil
}

// useLink ends the link of a new web session, and notes in the link's login which node depends on it.
func useLink(tx storage.Tx, session *command.MetaLogin) error {
	if len(session.Web.LinkHash) == 0 {
		return nil
	}
	origin := dc.NodeID(session.Web.Origin)
	link, ok := WebLogin(tx, origin, session.Web.LinkHash)
	if !ok || link.Ended {
		return dc.Errorf(dc.Denied, "login", session.User, "the link has been used already")
	}
	link.Ended = true
	putLogin(tx, link)
	parent, ok := Login(tx, origin, session.LocalUid)
	if ok && parent.Id == session.Web.Parent && !slices.Contains(parent.WebNodes, session.Node) {
		parent.WebNodes = append(parent.WebNodes, session.Node)
		putLogin(tx, parent)
	}
	return nil
}

// logout ends the login of a local uid or a web session, if op has its id or none.
func logout(tx storage.Tx, op *command.MetaLogin) *command.MetaResult {
	if l := (&command.MetaLogin{}); codec.Load(tx, keyOfLogin(op), l) && !l.Ended && (op.Id == 0 || op.Id == l.Id) {
		l.Ended = true
		putLogin(tx, l)
	}
	return &command.MetaResult{}
}

func putLogin(tx storage.Tx, l *command.MetaLogin) {
	tx.Set(keyOfLogin(l), codec.Encode(l))
	tx.Emit(l)
}

package node

import (
	"path/filepath"

	"google.golang.org/protobuf/proto"

	"missingos/srv/auth/authclient"
	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/storage/command"
)

// AdminKeyFile, in the directory of a cluster's first node, is the private key of the first administrator if Init was
// given one. The daemon never reads it.
const AdminKeyFile = "admin.key"

// FirstAdmin is what a cluster needs to begin in mode enforce.
type FirstAdmin struct {
	Change     *command.MetaChangeAuth // see auth.Founding
	PrivateKey []byte                  // to be written to AdminKeyFile; may be nil
}

// save writes the key, and the rules by which the node refuses callers from its first moment. a may be nil.
func (a *FirstAdmin) save(dir string) (*command.MetaChangeAuth, error) {
	if a == nil {
		return nil, nil
	}
	if a.PrivateKey != nil {
		if err := pki.WriteFile(filepath.Join(dir, AdminKeyFile), a.PrivateKey); err != nil {
			return nil, err
		}
	}
	return a.Change, saveFirstRules(dir, a.Change.GetAuth().GetCompiled())
}

// saveFirstRules gives a new node the encoded rules, if any, that hold until it has heard from the leader of meta.
func saveFirstRules(dir string, compiled []byte) error {
	if len(compiled) == 0 {
		return nil
	}
	rules := &dcpb.AuthRules{}
	if err := proto.Unmarshal(compiled, rules); err != nil {
		return dc.Wrap(err, "save the policy", dir)
	}
	return cache.WriteFile(dir, rules)
}

func (n *Node) openAuth() {
	n.auth = cache.Open(cache.Config{
		Dir: n.cfg.Dir, Node: n.id.Node, Worker: n.isWorker(), Leader: authclient.New(n.client),
		Now: n.clock.now, Audit: n.trees.audit, Log: n.log,
	})
}

// Auth is this node's copy of the policy and of its logins.
func (n *Node) Auth() *cache.Cache { return n.auth }

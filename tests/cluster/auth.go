package cluster

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/auth/authclient"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/pki"
)

// The administrator that [Cluster.Enforce] makes.
const (
	AdminName = "chief"
	AdminUID  = 1000
)

// Signer is the key of a user that [Cluster.AddUser] has made.
func Signer(user string) ssh.Signer {
	seed := sha256.Sum256([]byte(user))
	signer, _ := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(seed[:])) // it knows this kind of key
	return signer
}

// ChangeAuth changes a file below /dc/auth as the daemon of the first node that is up, which must be a member.
// It returns when all nodes that are up have the change.
func (c *Cluster) ChangeAuth(change account.Change) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := authclient.New(c.any().Client()).Change(ctx, change); err != nil {
		c.t.Fatalf("change auth/%s: %v", change.Path, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.nodes {
		for m.Node != nil {
			if err := m.Auth().Refresh(ctx); err == nil {
				break
			} else if ctx.Err() != nil || !errors.Is(err, dc.Unavailable) {
				c.t.Fatal(err)
			}
		}
	}
}

// WriteAuth is [Cluster.ChangeAuth] for a write, such as of "policy" or of one command to "users/ada/ctl".
func (c *Cluster) WriteAuth(path, text string) {
	c.t.Helper()
	c.ChangeAuth(account.Change{Path: path, Text: []byte(text)})
}

// AddUser makes a user with a key. Its gid is its uid.
func (c *Cluster) AddUser(name string, uid uint32) {
	c.t.Helper()
	c.ChangeAuth(account.Change{Path: "users/" + name, Make: true})
	c.WriteAuth("users/"+name+"/ctl", fmt.Sprint("uid ", uid))
	c.WriteAuth("users/"+name+"/keys", string(ssh.MarshalAuthorizedKey(Signer(name).PublicKey())))
}

// AddAdmin makes a user who is in the group admin.
func (c *Cluster) AddAdmin(name string, uid uint32) {
	c.t.Helper()
	c.AddUser(name, uid)
	c.ChangeAuth(account.Change{Path: "groups/admin", Text: []byte(name), Append: true})
}

// Enforce makes the administrator AdminName and sets mode enforce. Calls without a principal go on as the daemon's.
func (c *Cluster) Enforce() {
	c.t.Helper()
	c.AddAdmin(AdminName, AdminUID)
	c.WriteAuth("ctl", "mode enforce")
}

// Login logs a local uid on node i in as a user, and returns the principal that its mount would speak for.
func (c *Cluster) Login(i int, localUID uint32, user string, only ...string) dc.Principal {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	n := c.Node(i)
	id, err := pki.LoadIdentity(c.nodes[i-1].dir)
	if err != nil {
		c.t.Fatal(err)
	}
	now := time.UnixMilli(n.Client().Clock())
	statement := account.Statement{
		Cluster: id.Cluster, Node: n.ID(), LocalUID: localUID, User: user, Only: only,
		Issued: now, Expires: now.Add(time.Hour),
	}.Encode()
	signature, err := account.Sign(Signer(user), statement)
	if err == nil {
		err = authclient.New(n.Client()).Login(ctx, statement, signature)
	}
	if err == nil {
		err = n.Auth().Refresh(ctx)
	}
	if err != nil {
		c.t.Fatalf("log in as %s: %v", user, err)
	}
	return n.Auth().Identify(dc.Principal{UID: localUID, GID: localUID, Node: n.ID()})
}

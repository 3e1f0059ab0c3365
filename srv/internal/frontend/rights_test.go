package frontend_test

import (
	"context"
	"fmt"
	"testing"

	"missingos/srv/auth/authclient"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/message"
	"missingos/tests/cluster"
)

func publish(ctx context.Context, topics *client.Topics, d client.Descriptor) error {
	return topics.Publish(ctx, d, []client.Outgoing{{Message: message.Message{Value: []byte("m")}}})
}

func fetch(ctx context.Context, topics *client.Topics, d client.Descriptor) error {
	_, err := topics.Fetch(ctx, d, &client.TopicCursor{}, func([]message.Message, message.Framing) error { return nil })
	return err
}

func (w *world) topics(i int) *client.Topics { return client.NewTopics(w.Client(i), w.Meta(i)) }

func (w *world) create(ctx context.Context, i int, name string, mode uint32) client.Descriptor {
	w.t.Helper()
	d, err := w.topics(i).Create(ctx, name, mode)
	if err == nil {
		err = publish(ctx, w.topics(i), d)
	}
	if err != nil {
		w.t.Fatal(err)
	}
	return d
}

// Each node is tried, so the guard is passed both in process and from another node.
func TestServicesCheckModesAndThePolicyForCallers(t *testing.T) {
	w := newWorld(t, 3)
	w.AddUser("ada", 1001)
	w.AddUser("bob", 1002)
	w.WriteAuth("users/ada/ctl", "gids 1002")
	w.WriteAuth(ctlPath, "start port=0 tls=off anonymous=ada")
	adaKey, bobKey := w.key("ada"), w.key("bob")
	bob := w.as(w.login(w.frontend(1), "bob", bobKey))
	open, hidden := w.create(bob, 1, "open", 0o777), w.create(bob, 1, "hidden", 0o777)
	cases := []struct {
		d           client.Descriptor
		read, write bool
	}{
		{open, true, true},
		{w.create(bob, 1, "group-reads", 0o750), true, false},
		{w.create(bob, 1, "group-writes", 0o730), false, true},
		{w.create(bob, 1, "others-only", 0o707), false, false},
		{w.create(bob, 1, "private", 0o700), false, false},
	}
	for _, mode := range []string{"open", "enforce"} {
		if mode == "enforce" {
			w.Enforce()
		}
		callers := map[int]context.Context{}
		for i := 1; i <= 2; i++ {
			callers[i] = w.as(w.login(w.frontend(i), "ada", adaKey))
		}
		anonymous, err := w.frontend(3).Anonymous(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		callers[3] = w.as(anonymous)

		w.WriteAuth("policy", "")
		for i, ada := range callers {
			topics, where := w.topics(i), fmt.Sprintf("mode %s, node %d: ", mode, i)
			for _, c := range cases {
				w.expect(where+"fetch "+c.d.Name, c.read, fetch(ada, topics, c.d))
				_, err := topics.Read(ada, c.d, client.TopicByte{}, 100, nil)
				w.expect(where+"read "+c.d.Name, c.read, err)
				w.expect(where+"publish to "+c.d.Name, c.write, publish(ada, topics, c.d))
				w.expect(where+"make a group of "+c.d.Name, c.write, topics.CreateGroup(ada, c.d, fmt.Sprint(mode, i)))
			}
			grow := func(s *client.TopicSettings) error { s.Partitions++; return nil }
			w.expect(where+"configure", false, topics.Set(ada, open, grow))
			w.expect(where+"chmod", false, topics.SetPerm(ada, open, new(uint32(0o700)), nil, nil))
			forged := open // the client's own check of the owner must not be the only one
			forged.Name, forged.UID = "missing", 1001
			w.expect(where+"drop", false, topics.Drop(ada, forged, false))
			w.expect(where+"free the name", false, w.Meta(i).MarkDropping(ada, dc.KindTopic, open.ID))
			_, err := topics.List(ada, "", 0)
			w.expect(where+"list", true, err)
			own := w.create(ada, i, fmt.Sprint("own-", mode, i), 0o700)
			if own.UID != 1001 || own.GID != 1001 {
				t.Errorf("%sher topic has %s", where, own.Perm())
			}
			w.expect(where+"drop her own", true, topics.Drop(ada, own, false))
		}

		own := w.create(callers[1], 1, "kept-"+mode, 0o700)
		w.WriteAuth("policy", "deny user:ada read,write /dc/topics\nallow user:ada read,write /dc/topics/open\n")
		for i, ada := range callers {
			topics, where := w.topics(i), fmt.Sprintf("mode %s with rules, node %d: ", mode, i)
			w.expect(where+"fetch", true, fetch(ada, topics, open))
			w.expect(where+"publish", true, publish(ada, topics, open))
			w.expect(where+"fetch hidden", false, fetch(ada, topics, hidden))
			w.expect(where+"publish to hidden", false, publish(ada, topics, hidden))
			w.expect(where+"drop her own", false, topics.Drop(ada, own, false))
			_, err := topics.Create(ada, "new", 0o755)
			w.expect(where+"create", false, err)
			_, err = topics.List(ada, "", 0)
			w.expect(where+"list", false, err)
		}
		w.expect("bob fetches", true, fetch(bob, w.topics(1), hidden))
	}
}

func TestAKeyOfRootIsNoMoreThanItsMaker(t *testing.T) {
	w := newWorld(t, 1)
	w.AddUser("bob", 1002)
	w.AddAdmin("eve", 1003)
	w.WriteAuth(ctlPath, "start port=0 tls=off")
	f, topics := w.frontend(1), w.topics(1)
	bobKey := w.key("bob")
	private := w.create(w.as(w.login(f, "bob", bobKey)), 1, "private", 0o700)
	administer := func(ctx context.Context) error {
		return authclient.New(w.Client(1)).Change(ctx, account.Change{Path: "users/mallory", Make: true})
	}

	root := w.Node(1).Auth().Identify(dc.Principal{Node: w.Node(1).ID()})
	task := root
	task.Job = "j"
	w.expect("a task of root makes a key of root", false, w.tell(task, keyCommand("root", "x")))
	w.expect("root makes a key in mode open", true, w.tell(root, keyCommand("root", "open")))
	early := w.login(f, "root", "open")
	w.expect("it passes modes", true, fetch(w.as(early), topics, private))
	w.expect("it administers", false, administer(w.as(early)))
	w.Enforce()
	w.ends("the key from mode open ends in mode enforce", early, dc.Denied)

	w.WriteAuth("policy", "allow user:bob admin /dc/auth/protocols\ndeny user:eve write /dc/topics/private\n")
	bob, eve := w.Login(1, 1002, "bob"), w.Login(1, 1003, "eve")
	w.expect("bob, who administers only protocols, starts one", true, w.tell(bob, "start port=0 tls=off"))
	w.expect("he makes a key of eve", false, w.tell(bob, keyCommand("eve", "x")))
	w.expect("he makes clients root", false, w.tell(bob, "start port=0 tls=off anonymous=root"))
	w.expect("his password administers protocols", false, func() error {
		p, _ := dc.PrincipalOf(w.as(w.login(f, "bob", bobKey)))
		return w.tell(p, "stop")
	}())
	w.expect("eve, not as root, makes a key of root", false, w.tell(eve, keyCommand("root", "x")))
	w.expect("eve makes a key of herself", true, w.tell(eve, keyCommand("eve", "hers")))
	w.expect("it passes modes", false, fetch(w.as(w.login(f, "eve", "hers")), topics, private))
	w.expect("it administers", false, administer(w.as(w.login(f, "eve", "hers"))))
	w.expect("root with --only makes a key", false, w.tell(w.Login(1, 0, "eve", "auth"), keyCommand("root", "x")))

	rootAsEve := w.Login(1, 0, "eve")
	w.expect("root as eve makes a key of root", true, w.tell(rootAsEve, keyCommand("root", "eves")))
	w.expect("and makes clients root", true, w.tell(rootAsEve, "start port=0 tls=off anonymous=root"))
	eves := w.login(f, "root", "eves")
	anonymous, err := w.frontend(1).Anonymous(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, ctx := range []context.Context{w.as(eves), w.as(anonymous)} {
		w.expect("it reads", true, fetch(ctx, topics, private))
		w.expect("it writes what eve may not", false, publish(ctx, topics, private))
		w.expect("it administers", false, administer(ctx))
	}
	w.WriteAuth("groups/admin", cluster.AdminName)
	w.ends("the key ends when eve leaves admin", eves, dc.Denied)
	w.ends("and so does anonymous access", anonymous, dc.Denied)
}

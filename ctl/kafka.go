package ctl

import "missingos/srv/dc/account"

func kafkaCommands() []*Command {
	p := protocol{name: "kafka", title: "the Kafka endpoint"}
	const dir = "/dc/auth/" + account.ProtocolsDir + "kafka"
	return []*Command{
		{
			Noun: "kafka", Verb: "start", Short: "serve the topics over Kafka's protocol on every full member",
			Long: "The command waits until the members listen, and prints where. Run it again to change the flags, " +
				"which closes all connections. Of members that share an address, as in a local cluster, the oldest " +
				"gets the port and the others pick free ones. It needs an administrator. See dc-kafka(7).\n" +
				"With plain tools: echo start " + account.ListenUsage + " > " + dir + "/ctl",
			Example: "dcctl kafka start\ndcctl kafka start --no-tls --anonymous ada",
			Flags:   p.flags, Run: p.run(0, protocolCall.start),
		},
		{
			Noun: "kafka", Verb: "stop", Short: "stop the Kafka endpoint; topics and keys stay",
			Long: "With plain tools: echo stop > " + dir + "/ctl", Example: "dcctl kafka stop",
			Run: p.run(0, protocolCall.stop),
		},
		{
			Noun: "kafka", Verb: "status", Short: "list the addresses at which the Kafka endpoint is ready",
			Long:    "It fails if there are none.\nWith plain tools: cat " + dir + "/status",
			Example: "dcctl kafka status\ndcctl kafka status --json | jq -r '.endpoints | join(\",\")'",
			Run:     p.run(0, protocolCall.printStatus),
		},
		{
			Noun: "kafka", Verb: "ca", Short: "print the certificate that clients of the Kafka endpoint must trust",
			Long: "With plain tools: cat " + dir + "/ca.pem", Example: "dcctl kafka ca > ca.pem",
			Run: p.run(0, protocolCall.printAuthority),
		},
		{
			Noun: "kafka", Verb: "key", Args: "USER", Short: "make a password for SASL PLAIN, and print it",
			Long: "USER is a name in /dc/auth/users, and clients with the password have that user's rights. The " +
				"cluster keeps only a hash, so each run makes a further password; the others stay valid. It needs " +
				"an administrator.",
			Example: "mkdir /dc/auth/users/ada\nexport $(dcctl kafka key ada)",
			Run:     p.run(1, protocolCall.makeKey),
		},
		{
			Noun: "kafka", Verb: "keys", Short: "list the keys of the Kafka endpoint, without their passwords",
			Long: "With plain tools: cat " + dir + "/keys", Example: "dcctl kafka keys",
			Run: p.run(0, protocolCall.listKeys),
		},
		{
			Noun: "kafka", Verb: "revoke", Args: "KEY|USER", Short: "revoke a Kafka key, or all keys of a user",
			Long: "New logins are refused at once, and the requests of open connections within seconds.\n" +
				"With plain tools: echo revoke KEY > " + dir + "/ctl",
			Example: "dcctl kafka revoke ada",
			Run:     p.run(1, protocolCall.revoke),
		},
	}
}

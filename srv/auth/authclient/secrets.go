package authclient

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
)

// PutSecret stores a value. Without one it makes an empty secret, or checks that the one of that name may be written.
func (c *Client) PutSecret(ctx context.Context, name string, value []byte) error {
	return c.Mutate(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		_, err := s.PutSecret(ctx, &dcpb.AuthPutSecretRequest{Header: h, Name: name, Value: value})
		return err
	})
}

// RemoveSecret deletes a secret, if there is one.
func (c *Client) RemoveSecret(ctx context.Context, name string) error {
	return c.Mutate(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		_, err := s.PutSecret(ctx, &dcpb.AuthPutSecretRequest{Header: h, Name: name, Delete: true})
		return err
	})
}

// ListSecrets describes the secret of a name if there is one, or for "" all secrets, by name.
func (c *Client) ListSecrets(ctx context.Context, name string) (all []account.Secret, _ error) {
	if c.formats().Check(dc.Format012) != nil { // there are none, and the leader may not know the service
		return nil, nil
	}
	var list *dcpb.AuthSecretList
	err := c.Query(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) (err error) {
		list, err = s.ListSecrets(ctx, &dcpb.AuthListSecretsRequest{Header: h, Name: name})
		return err
	})
	for _, s := range list.GetSecrets() {
		all = append(all, account.Secret{
			Name: s.Name, UID: s.Uid, Changed: time.UnixMilli(s.ChangedMs), Empty: s.Empty, Lost: s.Lost,
		})
	}
	return all, err
}

// CheckSecrets says why a user may not give these secrets to a job. It asks as the daemon.
func (c *Client) CheckSecrets(ctx context.Context, user uint32, names []string) error {
	return c.Query(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		_, err := s.Secrets(ctx, &dcpb.AuthJobRequest{Header: h, Owner: user, Check: names})
		return err
	})
}

// IngressSecret fetches a value that a user has named in a route, for the ingress, which must be placed on this node.
func (c *Client) IngressSecret(ctx context.Context, job uint64, user uint32, name string) (value []byte, err error) {
	err = c.Query(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		reply, err := s.Secrets(ctx,
			&dcpb.AuthJobRequest{Header: h, Job: job, Owner: user, Check: []string{name}, Ingress: true})
		value = reply.GetValues()[name]
		return err
	})
	return value, err
}

// Secrets fetches the values for a job that is placed on this node. It asks as the daemon.
func (c *Client) Secrets(ctx context.Context, job uint64, version uint32) (values map[string][]byte, err error) {
	err = c.Query(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		reply, err := s.Secrets(ctx, &dcpb.AuthJobRequest{Header: h, Job: job, Version: version})
		values = reply.GetValues()
		return err
	})
	return values, err
}

// Seal encrypts a value with the key of secrets, or decrypts one.
func (c *Client) Seal(ctx context.Context, value []byte, unseal bool) (result []byte, _ error) {
	if err := c.formats().Check(dc.Format013); err != nil && !unseal {
		return nil, err
	}
	err := c.Query(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		reply, err := s.Seal(ctx, &dcpb.AuthSealRequest{Header: h, Value: value, Unseal: unseal})
		result = reply.GetValue()
		return err
	})
	return result, err
}

// CheckSessionSecrets is [Client.CheckSecrets] for a job that an SSH session submits.
func (c *Client) CheckSessionSecrets(ctx context.Context, user uint32, names []string) error {
	return c.Query(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		_, err := s.Secrets(ctx, &dcpb.AuthJobRequest{Header: h, Owner: user, Check: names, Ssh: true})
		return err
	})
}

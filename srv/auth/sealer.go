package auth

import (
	"context"
	"encoding/binary"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

const (
	// sealedName is authenticated with the values of Seal. No secret can have it, so Seal cannot open one.
	sealedName = "/seal"
	keyIDBytes = 8
)

// Seal encrypts a value with the key of secrets, or decrypts one, for root on a full member. It stores no value.
func (s *Service) Seal(ctx context.Context, req *dcpb.AuthSealRequest) (*dcpb.AuthSealReply, error) {
	l, err := s.leading("seal")
	if err != nil {
		return nil, err
	}
	if len(req.Value) > dc.MaxSecretBytes {
		return nil, dc.Errorf(dc.TooLarge, "", "", "the value exceeds the limit of %d bytes", dc.MaxSecretBytes)
	}
	p := rpc.Principal(req.Header)
	var c *command.MetaCluster
	err = l.view(ctx, func(r storage.Reader) error {
		c, _ = meta.Cluster(r)
		return authorize(r, p, dc.VerbRead, "seal")
	})
	switch {
	case err != nil:
		return nil, err
	case p.UID != 0:
		return nil, denied("only root may seal and unseal values")
	case req.Unseal:
		value, err := unsealValue(c, req.Value)
		return &dcpb.AuthSealReply{Value: value}, err
	}
	value, err := s.sealValue(ctx, l, c, req.Value)
	return &dcpb.AuthSealReply{Value: value}, err
}

func (s *Service) sealValue(ctx context.Context, l *leader, c *command.MetaCluster, value []byte) ([]byte, error) {
	key, fresh := sealingKey(c)
	if fresh || !c.SealedValues { // backups must know that the keys are needed
		if err := s.cfg.Formats.Check(dc.Format013); err != nil {
			return nil, err
		}
		put := &command.MetaCommand_PutSecret{PutSecret: &command.MetaPutSecret{}}
		if fresh {
			put.PutSecret.NewKey = key
		}
		// Under the id of a retried request, the key of its first attempt would be stored instead of this one.
		if err := l.propose(ctx, l.replica.NewID(), &command.MetaCommand{Op: put}); err != nil {
			return nil, err
		}
	}
	row := &command.MetaSecret{Name: sealedName}
	err := seal(row, key, value)
	return append(binary.BigEndian.AppendUint64(nil, key.Id), row.Sealed...), err
}

func unsealValue(c *command.MetaCluster, sealed []byte) ([]byte, error) {
	if len(sealed) <= keyIDBytes {
		return nil, invalid("this is not a sealed value")
	}
	row := &command.MetaSecret{Name: sealedName, Key: binary.BigEndian.Uint64(sealed), Sealed: sealed[keyIDBytes:]}
	if keyOf(c, row) == nil {
		return nil, dc.Errorf(dc.NotFound, "", "",
			"the key of this value is lost: the cluster was restored from a backup without --encrypt-to")
	}
	value, err := unseal(c, row)
	if err != nil {
		return nil, invalid("the sealed value is damaged")
	}
	return value, nil
}

package rotation

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/mootkube/moot/node/pki"
)

// seal encrypts the stages with the sealing key of keys.
func seal(stages pki.Stages, keys pki.Material) ([]byte, error) {
	data, err := json.Marshal(stages)
	if err != nil {
		return nil, fmt.Errorf("encode stages: %w", err)
	}
	box, err := newBox(keys)
	if err != nil {
		return nil, err
	}
	return box.Seal(nil, nil, data, []byte(recordKey)), nil
}

// unseal decrypts the record's stages with this member's keys.
func (r *Runner) unseal(rec *record) (pki.Stages, error) {
	keys, err := pki.Export(r.cfg.Dir)
	if err != nil {
		return pki.Stages{}, err
	}
	box, err := newBox(keys)
	if err != nil {
		return pki.Stages{}, err
	}
	copies := [][]byte{rec.Sealed}
	if rec.Full != nil {
		copies = rec.Full.Sealed
	}
	for _, sealed := range copies {
		data, err := box.Open(nil, nil, sealed, []byte(recordKey))
		if err != nil {
			continue
		}
		var stages pki.Stages
		if err := json.Unmarshal(data, &stages); err != nil {
			return pki.Stages{}, fmt.Errorf("decode stages: %w", err)
		}
		return stages, nil
	}
	return pki.Stages{}, errors.New("the record holds no keys, or was encrypted with other keys than this member's")
}

// newBox returns AES-GCM with a random nonce in front of each message.
func newBox(keys pki.Material) (cipher.AEAD, error) {
	key, err := keys.SealingKey()
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("create cipher: %w", err)
	}
	box, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return nil, fmt.Errorf("create cipher: %w", err)
	}
	return box, nil
}

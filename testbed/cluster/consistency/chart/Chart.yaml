apiVersion: v2
name: word
description: As small as a chart can be
version: 1.0.0

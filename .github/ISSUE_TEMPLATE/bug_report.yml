name: Bug report
description: spillgate, a client or a gateway configuration does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >
        This report is public. Remove access tokens, passwords, and your customers' keys and addresses from what you paste.
        Report a vulnerability [privately](https://github.com/spillgate/spillgate/security/advisories/new).
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Give the steps to reproduce it, and say what you expected.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `spillgate --version`, and the version of your client or gateway.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of spillgate doctor
      description: Run `spillgate doctor` at an affected node, with `--config FILE` if it has one. If no node runs, say so.
      render: text
    validations:
      required: true
  - type: textarea
    id: setup
    attributes:
      label: Configuration and logs
      description: The limits and rules involved, the number of nodes, how they are deployed, and relevant log lines.
      render: text

name: Feature request
description: Trunkline cannot do something that you need.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What are you trying to do?
      description: Describe your hosts, container runtime and network.
    validations:
      required: true
  - type: textarea
    id: workaround
    attributes:
      label: How do you do it today?

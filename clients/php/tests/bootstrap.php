<?php

declare(strict_types=1);

namespace Spillgate\Tests;

// The tests use the installed package.
$loader = require getenv('APPLICATIONS') . '/php/vendor/autoload.php';
$loader->addPsr4('Spillgate\\Tests\\', __DIR__);

require 'Nyholm/Psr7/autoload.php';
